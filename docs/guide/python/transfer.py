"""transfer.py FROM TO AMOUNT: moves an amount between two keys, unless the first has too little."""
import sys

import kvraft


def transfer(kv, source, target, amount):
    """Returns whether the source had enough."""
    if amount <= 0:
        raise ValueError("the amount must be positive")
    while True:
        account = kv.get(source)
        if account is None or int(account["value"]) < amount:
            return False
        unchanged = {"key": source, "version": account["version"]}
        take = {"op": "incr", "key": source, "amount": -amount}
        give = {"op": "incr", "key": target, "amount": amount}
        if kv.txn([unchanged], [take, give]):
            return True


if __name__ == "__main__":
    if not transfer(kvraft.Client(), sys.argv[1], sys.argv[2], int(sys.argv[3])):
        sys.exit(f"{sys.argv[1]} has too little")
