"""election.py NAME: stands by until this candidate leads, and then works while it does."""
import sys
import time

import kvraft

kv = kvraft.Client()
name = sys.argv[1]
while True:
    try:
        with kv.lock("leader") as still_leader:
            print(name, "leads", flush=True)
            # Your work goes here. With this check, a deposed leader can write nothing.
            while True:
                kv.txn([still_leader], [{"op": "put", "key": "scheduler", "value": name}])
                still_leader.sleep(1)
    except kvraft.LockLost:
        print(name, "was deposed", flush=True)
    except kvraft.Error as error:
        print(error, file=sys.stderr)
        time.sleep(1)
