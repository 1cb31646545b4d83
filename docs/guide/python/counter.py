"""counter.py KEY: prints the next number. None is skipped or repeated, even if replies are lost."""
import sys

import kvraft


def next_number(kv, key):
    return kv.incr(key)


if __name__ == "__main__":
    print(next_number(kvraft.Client(), sys.argv[1]))
