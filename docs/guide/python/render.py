"""render.py PREFIX TEMPLATE FILE COMMAND...: keeps FILE up to date, and reloads with COMMAND."""
import pathlib
import string
import subprocess
import sys

import kvraft


class Template(string.Template):
    braceidpattern = "[^}]+"  # Any key can stand in braces.


prefix, template, file, *reload = sys.argv[1:]
template = Template(pathlib.Path(template).read_text())
kv = kvraft.Client()
loaded = None
since = 0
while True:
    try:
        since = kv.position()
        texts = [item for item in kv.scan(prefix) if "key" in item and "value" in item]
        settings = {item["key"][len(prefix):]: item["value"] for item in texts}
        text = template.substitute(settings)
        if text != loaded:
            loaded = None  # Until the reload succeeds, nobody knows what the program has.
            draft = pathlib.Path(file + ".new")
            draft.write_text(text)
            draft.replace(file)
            subprocess.run(reload, check=True)
            loaded = text
    except (kvraft.Error, KeyError, subprocess.CalledProcessError) as error:
        print(f"will try again: {error!r}", file=sys.stderr)
    kv.await_change(prefix, since, seconds=2 if loaded is None else 30)
