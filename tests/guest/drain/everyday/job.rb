# SPDX-License-Identifier: MIT OR Apache-2.0
$stdout.sync = true
note = rand(1 << 30)
(1..).each do |step|
  sleep 8 until File.exist?("ask#{step}")
  puts Thread.new { "#{step}: #{note} #{Process.pid}" }.value
end
