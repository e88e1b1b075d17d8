# SPDX-License-Identifier: MIT OR Apache-2.0

"""Asks a web server until a file exists and 5,000 requests are made, and repeats none: traffic.py ADDRESS FILE

Some clients keep their connections, and some wait long for each answer. It prints each failure, and at last the answers' first words.
"""

import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection, HTTPException

address, enough = sys.argv[1:]
answers = []
end = time.monotonic() + 1800


def client(path, keeps):
    connection = HTTPConnection(address, timeout=60)
    while len(answers) < 5000 or not os.path.exists(enough):
        assert time.monotonic() < end
        try:
            connection.request("GET", path)
            answer = connection.getresponse()
            word = answer.read().split()[0].decode()
            if answer.status != 200:
                raise HTTPException(answer.status)
        except (OSError, HTTPException) as e:
            print(time.strftime("%T"), path, keeps, repr(e), flush=True)
            word = "failed"
        answers.append(word)
        if not keeps or word == "failed":
            connection.close()
        time.sleep(0.02 if keeps else 0.1)


with ThreadPoolExecutor(4) as pool:
    list(pool.map(client, ["/", "/", "/wait/4000", "/wait/4000"], [True, False, True, False]))
print("answers:", *sorted(set(answers)))
