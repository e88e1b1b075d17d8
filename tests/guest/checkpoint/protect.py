# SPDX-License-Identifier: MIT OR Apache-2.0

"""protect.py LOG: writes numbered lines, and touches /run/witness for each. On each node, that leads to another file."""

import itertools
import os
import sys
import time

with open(sys.argv[1], "w", buffering=1) as log:
    for number in itertools.count(1):
        log.write(f"{number}\n")
        os.utime("/run/witness")
        time.sleep(0.2)
