"""The lines of hooks and the receiver. Each drop-in has a copy of this file."""

import os
import time


def begin(host, table, payload, forbidden_acts=()):
    """Note that a run begins. Return its name in the record, and its act."""
    number, act, times, where = payload.split()
    run = f"{host} {table} 1 {number}"
    with open(os.environ["DAY_RECORD"]) as record:
        earlier_runs = sum(f" {run} " in line and "end" not in line for line in record)
    if earlier_runs >= int(times) or where not in ("any", host):
        act = "ok"
    elif act in forbidden_acts:
        act = "fail"
    note(run, act)
    return run, act


def note(run, word):
    with open(os.environ["DAY_RECORD"], "a") as record:
        record.write(f"{time.time()} {run} {word}\n")
