# SPDX-License-Identifier: MIT OR Apache-2.0

"""job.py NAME: the jobs in Python. Each keeps one more note for each question, and yields all that it then finds."""

import importlib
import os
import sys
import time

NOTE = int.from_bytes(os.urandom(3))


def service():
    notes = []
    while True:
        print("to the journal", file=sys.stderr, flush=True)
        notes.append(NOTE)
        yield notes


def numpy():
    import numpy as np

    matrix, notes = np.random.default_rng().random((100, 100)) + 100 * np.eye(100), []
    while True:
        notes.append(round(np.linalg.solve(matrix, matrix @ np.full(100, NOTE)).mean()))
        yield notes


def sqlite(mode="delete"):
    import sqlite3

    base = sqlite3.connect("notes.db")
    base.execute(f"pragma journal_mode = {mode}")
    base.execute("create table notes (note)")
    while True:
        with base:
            base.execute("insert into notes values (?)", [NOTE])
        other = sqlite3.connect("notes.db")
        notes = [note for (note,) in other.execute("select * from notes")]
        other.close()
        yield notes


def sqlite_wal():
    return sqlite("wal")


def hdf5():
    import h5py

    with h5py.File("locked", "w") as file:
        while True:
            file[str(len(file))] = [NOTE] * 1000
            file.flush()
            yield [data[-1] for data in file.values()]


def pool():
    import multiprocessing

    with multiprocessing.Pool(2) as workers:
        notes, first = [], set(multiprocessing.active_children())
        while True:
            notes = workers.map(abs, [*notes, -NOTE])
            assert set(multiprocessing.active_children()) == first
            yield notes


def manager():
    import multiprocessing

    with multiprocessing.Manager() as server:
        notes = server.list()
        while True:
            worker = multiprocessing.Process(target=notes.append, args=[NOTE])
            worker.start()
            worker.join()
            yield list(notes)


def deleted():
    import tempfile

    with tempfile.TemporaryFile("w+") as file:
        while True:
            print(NOTE, file=file)
            file.seek(0)
            yield [int(line) for line in file.readlines()]


def tempdir():
    import pathlib
    import tempfile

    with tempfile.TemporaryDirectory() as name:
        while True:
            pathlib.Path(name, str(len(os.listdir(name)))).write_text(str(NOTE))
            yield [int(path.read_text()) for path in pathlib.Path(name).iterdir()]


def imports():
    notes = []
    for name in "zlib", "bz2", "lzma":
        module = importlib.import_module(name)
        notes.append(int(module.decompress(module.compress(b"%d" % NOTE))))
        yield notes


def mpi():
    from mpi4py import MPI

    world, notes = MPI.COMM_WORLD, []
    while world.rank:
        # A rank that blocks would spin, on CPUs that all test machines share.
        while not world.iprobe(0):
            time.sleep(3)
        world.send(world.recv(source=0), 0)
    while True:
        # A long message takes another way than a short one.
        notes.append(world.sendrecv([NOTE] * 20000, 1)[-1])
        yield notes


def main():
    job, step = globals()[sys.argv[1].replace("-", "_")](), 1
    while True:
        while not os.path.exists(f"ask{step}"):
            time.sleep(8)
        print(f"{next(job).count(NOTE)}: {NOTE} {os.getpid()}", flush=True)
        step += 1


if __name__ == "__main__":
    main()
