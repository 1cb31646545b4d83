"""consumer.py COMMAND...: runs the command for each job under queue/, with its value as input."""
import contextlib
import subprocess
import sys
import time

import kvraft


def take(kv, key):
    with contextlib.suppress(kvraft.NotHeld), kv.lock(key, wait=False) as still_mine:
        job = kv.get(key)  # Another consumer may have finished it since the scan.
        if job and subprocess.run(sys.argv[1:], input=kvraft.value_of(job)).returncode == 0:
            unchanged = {"key": key, "version": job["version"]}
            kv.txn([still_mine, unchanged], [{"op": "delete", "key": key}])


kv = kvraft.Client()
while True:
    try:
        since = kv.position()
        for job in kv.scan("queue/", cut=0):
            if "key" in job:  # Otherwise it is not text.
                take(kv, job["key"])
        # No key changes when a consumer dies, so look again after a while in any case.
        kv.await_change("queue/", since, seconds=2)
    except kvraft.Error as error:
        print(error, file=sys.stderr)
        time.sleep(1)
