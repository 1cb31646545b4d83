"""Configuration, a watch and a lock, through kvetcd. Needs: pip install etcd3gw"""
import etcd3gw

etcd = etcd3gw.client(host="127.0.0.1", port=2379)

etcd.put("config/color", "green")
[(value, record)] = etcd.get("config/color", metadata=True)
print("color is", value.decode())

# Watch from just after what was read, so that no change is missed.
events, cancel = etcd.watch("config/color", start_revision=int(record["mod_revision"]) + 1)
etcd.put("config/color", "blue")
print("color is now", next(events)["kv"]["value"].decode())
cancel()

# The lock ends after 60 s, unless it is refreshed. `acquire` does not wait.
lock = etcd.lock("report", ttl=60)
if lock.acquire():
    print("holding the lock")
    lock.release()
