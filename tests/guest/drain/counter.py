# SPDX-License-Identifier: MIT OR Apache-2.0
"""Counts in a file, and has a child that does the same in another one."""

import os
import sys
import time

path = sys.argv[1]
if os.fork() == 0:
    path += ".child"
with open(path, "w", buffering=1) as file:
    n = 0
    while True:
        n += 1
        file.write(f"{n}\n")
        time.sleep(0.02)
