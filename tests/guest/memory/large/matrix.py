# SPDX-License-Identifier: MIT OR Apache-2.0

"""matrix.py MIB: changes random rows of a matrix until told, and then checks all of it. That happens twice."""

import os
import random
import sys
import time

import numpy as np

random.seed(1)

ROW_MIB = 4
"""From this size on, NumPy calls madvise for each new array."""


def noise() -> np.ndarray:
    """The same row each time. It cannot be compressed."""
    return np.random.default_rng(1).integers(1 << 62, size=ROW_MIB << 17)


added = np.arange(int(sys.argv[1]) // ROW_MIB) << 32
matrix = noise() + added[:, np.newaxis]
print("READY", flush=True)
for word in 1, 2:
    while not os.path.exists(f"{os.environ['GO']}.{word}"):
        row = random.randrange(len(matrix))
        matrix[row] = matrix[row] + 1
        added[row] += 1
        time.sleep(0.3)
    first = noise()
    if wrong := [row for row, more in enumerate(added) if not np.array_equal(matrix[row], first + more)]:
        sys.exit(f"these rows differ: {wrong}")
    print("CHECKED", flush=True)
sys.exit(33)
