# SPDX-License-Identifier: MIT OR Apache-2.0
#
# Two threads in each of three processes write numbered steps to the same standard output.

import itertools
import os
import threading
import time


def work(name):
    for step in itertools.count(1):
        os.write(1, f"{name} {step}\n".encode())
        time.sleep(0.5)


process = next((name for name in ("first", "second") if os.fork() == 0), "parent")
threading.Thread(target=work, args=(f"{process}-thread",), daemon=True).start()
work(process)
