# SPDX-License-Identifier: MIT OR Apache-2.0

"""power-cuts.py work|check: a job that puts each result into files of five kinds, and the check of those. Only SQLite syncs."""

import itertools
import os
import sqlite3
import sys
import time
from pathlib import Path

# While the first exists, the job rests, and has the number of its results in the second.
REST, COUNT = Path("/run/tests/rest"), Path("/run/tests/count")
ROWS = 20


def result(number):
    return f"result {number}\n" * 50


def work():
    db = sqlite3.connect("db")
    db.executescript("pragma cache_size = 2; create table t(k primary key, number, text)")
    with open("open.log", "a", buffering=1) as log:
        for number in itertools.count():
            while REST.exists():
                if not COUNT.is_symlink():
                    COUNT.symlink_to(str(number))
                time.sleep(0.2)
            Path(f"closed-{number}").write_text(result(number))
            with open("next.tmp", "w", buffering=1) as part:
                part.write(result(number))
                time.sleep(0.05)
            time.sleep(0.05)
            os.rename("next.tmp", f"renamed-{number}")
            with open("closed.log", "a") as rows:
                rows.write(f"{number}\n")
            log.write(f"{number}\n")
            db.executemany("insert into t values(?, ?, ?)", [(f"{k} {number}", number, result(number)) for k in range(ROWS)])
            time.sleep(0.1)
            db.commit()


def check():
    count = int(os.readlink(COUNT))
    numbers = [str(number) for number in range(count)]
    wrong = [f"{kind}-{n}" for kind in ("closed", "renamed") for n in numbers if Path(f"{kind}-{n}").read_text() != result(n)]
    assert not wrong, wrong
    assert Path("open.log").read_text().split() == numbers
    rows = Path("closed.log").read_text().split()
    assert set(rows) >= set(numbers) and all(row.isdigit() for row in rows), rows
    db = sqlite3.connect("file:db?mode=ro", uri=True)
    assert db.execute("pragma integrity_check").fetchall() == [("ok",)]
    found = db.execute("select number, text, count(*) from t group by 1, 2 order by 1").fetchall()
    assert found == [(number, result(number), ROWS) for number in range(count)]
    print(count)


{"work": work, "check": check}[sys.argv[1]]()
