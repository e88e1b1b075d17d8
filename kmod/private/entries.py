# SPDX-License-Identifier: GPL-2.0-only
"""Reads `list`."""

import re
import sys
from pathlib import Path

LIST = "kmod/private/list"
# The kinds of lines in the list, and what each names in the source.
KINDS = {
    "function": "string", "tracepoint": "string", "text": "string",
    "copy": "copy", "start": "copy", "own": "struct", "table": "table", "callbacks": "table", "fields": "header",
}

# By kind and name, the rest of each line.
Entries = dict[tuple[str, str], list[str]]


def read_list(file: Path) -> Entries:
    entries: Entries = {}
    for line in re.sub(r"\n +", " ", re.sub(r"#.*", "", file.read_text())).splitlines():
        match line.split():
            case []:
                pass
            case ["function" | "tracepoint" | "table" | "fields" as kind, name, *rest]:
                entries.setdefault((kind, name), []).append(" ".join(rest))
            case [kind, *names] if kind in KINDS and names:
                entries.update({(kind, name): [] for name in names})
            case _:
                sys.exit(f"{LIST}: `{line}` must begin with a kind ({', '.join(KINDS)}) and a name")
    return entries
