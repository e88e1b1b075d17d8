# SPDX-License-Identifier: MIT OR Apache-2.0
matrix = rand(50);
for step = 1:9
  while isempty(stat(sprintf("ask%d", step))) pause(8); end
  printf("%d: %.6f %d\n", step, norm(matrix * matrix), getpid());
  fflush(stdout);
end
