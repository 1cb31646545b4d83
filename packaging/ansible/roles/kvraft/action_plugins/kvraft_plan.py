"""Decides what the role does, from the inventory and from what it has found on the hosts.

The functions here change nothing and only return data, so tests/test_role.py can try them without
any host. In their arguments:

- `wanted` has for each host what the inventory asks for, as collected in tasks/plan.yml. That
  includes secrets, which only `archive_settings` may return.
- `found` has for each host the result of the step `inspect` of the module kvraft_node.
- `certs` is the result of the filter kvraft_read_certs.
"""

import difflib
import fnmatch
import hashlib
import ipaddress
import json
import os
import re
import shlex
import shutil
import subprocess
import tempfile
import time

from ansible.plugins.action import ActionBase

# The beginning of the first line of a node's settings. The checksum of the other lines follows, and
# tells whether somebody has edited them.
HEADER = "# Written by Ansible, so change kvraft_settings in the inventory instead. Checksum: "

# The first line of an archiver's settings. The role replaces or removes no file without it.
ARCHIVE_HEADER = "# Written by Ansible, so change kvraft_archive_* in the inventory instead."

# The first line of the file for logrotate. The role replaces or removes no file without it.
ROTATION_HEADER = "# Written by Ansible. To change this file, also delete this line."

# How logrotate treats an audit log, as in packaging/kvnode.logrotate.
ROTATION = """{
    daily
    rotate 90
    missingok
    notifempty
    compress
    delaycompress
    nocreate
    su kvnode kvnode
    postrotate
        systemctl try-reload-or-restart 'kvnode@*'
    endscript
}
"""

VARIABLES = [
    "kvraft_address", "kvraft_archive_environment", "kvraft_archive_hosts", "kvraft_archive_keep",
    "kvraft_archive_recipient", "kvraft_archive_target",
    "kvraft_certificate_hosts", "kvraft_certs_dir", "kvraft_client_port",
    "kvraft_found", "kvraft_group", "kvraft_host_settings", "kvraft_listen", "kvraft_name",
    "kvraft_package", "kvraft_peer_port", "kvraft_renew_days", "kvraft_settings",
    "kvraft_timeout_seconds",
]

# The settings of a node that follow from the role's variables.
OWN_SETTINGS = [
    "name", "cluster", "data-dir", "listen-client", "listen-peer", "advertise-client",
    "advertise-peer", "tls", "tls-cert", "tls-key", "tls-ca",
]

# The variables of an archiver that follow from the role's variables.
OWN_ARCHIVE_VARIABLES = [
    "KVARCHIVE_TARGET", "KVARCHIVE_RECIPIENT", "KVARCHIVE_KEEP", "KVARCHIVE_ENDPOINTS",
    "KVARCHIVE_TLS",
]

# Common variables for buckets. There are many others, so only a near miss counts as a mistake.
BUCKET_VARIABLES = [
    "AWS_ACCESS_KEY_ID", "AWS_CA_BUNDLE", "AWS_CONFIG_FILE", "AWS_DEFAULT_REGION",
    "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL_SSO", "AWS_ENDPOINT_URL_STS",
    "AWS_PROFILE", "AWS_REGION", "AWS_REQUEST_CHECKSUM_CALCULATION", "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN", "AWS_SHARED_CREDENTIALS_FILE", "AZURE_STORAGE_ACCOUNT_KEY",
    "AZURE_STORAGE_ACCOUNT_NAME", "GOOGLE_APPLICATION_CREDENTIALS", "SSL_CERT_FILE",
]

# The limits of the numeric variables. The service may not use a privileged port, and a certificate
# that is valid for a year must not be due for renewal as soon as it is issued.
RANGES = dict(
    client_port=(1024, 65535),
    peer_port=(1024, 65535),
    renew_days=(0, 300),
    timeout_seconds=(5, 86400),
)

DAY_SECONDS = 24 * 60 * 60

# The exit code of kvarchive for an option that it cannot use.
WRONG_USAGE = 2


class Problems(Exception):
    """The reasons why the role must not change anything. Each argument says what to do."""


def stop_at(problems):
    problems = list(dict.fromkeys(problems))
    if problems:
        raise Problems(*problems)


def check_inventory(wanted):
    """Checks what can be checked without a host, and returns the addresses of the nodes."""
    stop_at(problem for host, want in wanted.items() for problem in host_mistakes(host, want))
    stop_at(duplicates(wanted))
    stop_at(problem for host in wanted for problem in archive_mistakes(host, wanted))
    return dict(
        endpoints=[address(want, "client_port") for want in wanted.values()],
        peer_addresses=[address(want, "peer_port") for want in wanted.values()],
    )


def host_mistakes(host, want):
    for variable in sorted(set(want["variables"]) - set(VARIABLES)):
        similar = difflib.get_close_matches(variable, VARIABLES, n=1, cutoff=0.8)
        hint = f"Did you mean {similar[0]}?" if similar else "See docs/operate/ansible.md."
        yield f"The role has no variable {variable}. {hint}"
    if "error" in want["package"]:
        yield want["package"]["error"]
    name = str(want["name"])
    if not is_host_name(name) or name in ("admin", "kvarchive"):
        yield (f"{host}: a node cannot be called {name!r}. Set kvraft_name to a name such as n1, "
               "with letters, digits and hyphens.")
    extra_hosts = want["certificate_hosts"]
    if not isinstance(extra_hosts, list):
        yield f"{host}: kvraft_certificate_hosts must be a list, such as [kv.example.org]."
        extra_hosts = []
    for value in [want["address"], *extra_hosts]:
        if not is_host_name(str(value)) and parse_ip(value) is None:
            yield f"{host}: {value!r} is neither a host name nor an IP address. Leave out any port."
    if want["listen"] and parse_ip(want["listen"]) is None:
        yield f"{host}: kvraft_listen must be an IP address, not {want['listen']!r}."
    for field, (low, high) in RANGES.items():
        if not str(want[field]).isdecimal() or not low <= int(want[field]) <= high:
            yield (f"{host}: kvraft_{field} must be a number from {low} to {high}, "
                   f"not {want[field]!r}.")
    for field in ("settings", "host_settings"):
        if not isinstance(want[field], dict):
            yield f"{host}: kvraft_{field} must be a mapping, such as {{max-data-bytes: 1GiB}}."
            continue
        for key in want[field]:
            if key in OWN_SETTINGS:
                yield f"{host}: remove {key} from kvraft_{field}, because the role sets it."


def archive_mistakes(host, wanted):
    want = wanted[host]
    hosts = want["archive_hosts"]
    if not isinstance(hosts, list) or not all(str(name) in wanted for name in hosts):
        yield f"kvraft_archive_hosts must be a list of hosts of the cluster, such as [{host}]."
        return
    if host not in hosts:
        if want["archive_target"] and not archive_hosts(wanted):
            yield ("No host would run an archiver. Name some in kvraft_archive_hosts, or remove "
                   "kvraft_archive_target.")
        return
    if "/usr/bin/kvarchive" not in want["package"]["files"]:
        yield f"{host} cannot run an archiver, because {want['package']['path']} is too old."
    if not re.fullmatch(r"((s3|az|gs)://|/).+", str(want["archive_target"])):
        yield f"{host}: set kvraft_archive_target to s3://BUCKET/FOLDER, or to an absolute path."
    environment = want["archive_environment"]
    if not isinstance(environment, dict):
        yield f"{host}: kvraft_archive_environment must be a mapping, such as {{AWS_REGION: auto}}."
        return
    is_encrypted = want["archive_recipient"] or "KVARCHIVE_UNENCRYPTED" not in environment
    if is_encrypted and not re.fullmatch(r"age1\w+(, *age1\w+)*", str(want["archive_recipient"])):
        yield (f"{host}: set kvraft_archive_recipient to the public key that `kvarchive keygen` "
               "prints, which begins with age1.")
    for name, value in environment.items():
        if not re.fullmatch(r"[A-Za-z_]\w*", str(name)):
            yield f"{host}: a key of kvraft_archive_environment is not the name of a variable."
        elif name in OWN_ARCHIVE_VARIABLES:
            yield f"{host}: remove {name} from kvraft_archive_environment. The role sets it."
        # A lookup of a secret that is missing must not take it away from a working archiver.
        elif value is None or not re.fullmatch(r".+", str(value)):
            yield f"{host}: {name} in kvraft_archive_environment is empty, or has several lines."
        elif name not in BUCKET_VARIABLES:
            for similar in difflib.get_close_matches(str(name).upper(), BUCKET_VARIABLES, 1, 0.9):
                yield f"{host}: kvraft_archive_environment has {name}. Did you mean {similar}?"


def archive_hosts(wanted):
    return [host for host, want in wanted.items() if host in want["archive_hosts"]]


def client_names(wanted):
    """Returns the users whose certificates the role issues."""
    return ["admin", "kvarchive"] if archive_hosts(wanted) else ["admin"]


def duplicates(wanted):
    for field in ("name", "address"):
        for value, hosts in group_hosts(wanted, lambda want: str(want[field]).lower()).items():
            if len(hosts) > 1:
                yield f"{listing(hosts)} have the same kvraft_{field}, {value}. Give each its own."


def make_plan(wanted, found, certs, may_found, now_seconds):
    """Returns what to change and in which order. Raises `Problems` if nothing may be changed."""
    outage = list(dict.fromkeys(unreachable_hosts(wanted, found)))
    if outage:
        try:
            return plan_during_outage(wanted, found, certs, now_seconds, outage)
        except Problems as problems:
            raise Problems(*outage, *problems.args) from None
    stop_at([certs["error"]] if "error" in certs else [])
    # A host that is not the intended one would cause many misleading problems below.
    stop_at(wrong_hosts(wanted, found))
    stop_at(wrong_addresses(wanted, found))

    has_data = any(facts["has_data"] for facts in found.values())
    is_founding = may_found and not has_data
    commands = certs_commands(wanted, certs, renewal_limit(wanted, now_seconds))
    stop_at([
        *missing_members(wanted, found),
        *settings_that_would_be_lost(wanted, found),
        *archivers_that_would_be_lost(wanted, found),
        *wrong_certificates(wanted, found, certs),
        *skipped_ca_rounds(wanted, found, certs, commands),
        *obstacles_to_issuing(certs, commands),
        *obstacles_to_founding(certs, is_founding),
    ])

    nodes = {host: plan_node(host, wanted, found, certs, commands, now_seconds) for host in wanted}
    turns = [host for host, node in nodes.items() if node["is_serving"] and node["needs_start"]]
    turns.sort(key=lambda host: turn_rank(wanted[host], found[host]))
    # The new hosts that are to become further voters must be prepared first.
    if all(facts["has_data"] for facts in found.values()):
        stop_at(needed_voters(turns, wanted, found))
    upgraded = [host for host, node in nodes.items() if "package" in node["changes"]]
    return complete_plan(
        wanted, found, certs,
        nodes=nodes,
        turns=turns,
        archivers=plan_archivers(wanted, found, certs, commands, upgraded),
        has_data=has_data,
        founder=next(iter(wanted)) if is_founding else "",
        needs_admin=is_founding or certs["is_admin_pending"],
        certs_commands=commands,
        outage=[],
    )


def plan_during_outage(wanted, found, certs, now_seconds, outage):
    """Returns a plan that only starts archivers on the hosts that are up, if any needs that.

    An archiver is a client, so it cannot cost the majority. None is removed, because the one that
    should replace it may be on a host that is down.
    """
    found = {host: facts for host, facts in found.items() if not is_down(facts)}
    up = {host: wanted[host] for host in found}
    if not archive_hosts(up) or not all(found[host]["is_serving"] for host in archive_hosts(up)):
        raise Problems()
    stop_at([certs["error"]] if "error" in certs else [])
    stop_at(wrong_hosts(up, found))
    commands = certs_commands(up, certs, renewal_limit(wanted, now_seconds))
    client_commands = [command for command in commands if command[0] == "client"]
    stop_at([
        *missing_members(wanted, found),
        *archivers_that_would_be_lost(up, found),
        *wrong_certificates(up, found, certs),
        *skipped_ca_rounds(up, found, certs, commands),
        *obstacles_to_issuing(certs, client_commands),
    ])
    archivers = plan_archivers(wanted, found, certs, client_commands, upgraded=[])
    if "start" not in archivers.values():
        raise Problems()
    return complete_plan(
        wanted, found, certs,
        nodes={},
        turns=[],
        archivers={host: action for host, action in archivers.items() if action != "remove"},
        has_data=True,
        founder="",
        needs_admin=False,
        certs_commands=client_commands,
        outage=outage,
    )


def complete_plan(wanted, found, certs, **plan):
    """Adds to the decisions in `plan` the files and the descriptions that follow from them."""
    archivers = [found[host]["archiver"] for host in archive_hosts(wanted) if host in found]
    plan.update(
        certs_dir=certs["path"],
        client_settings=client_settings(wanted, certs),
        chaos_file=chaos_file(wanted),
        archive_labels=archive_labels(wanted, found),
        demotes_archiver=any(archiver.get("has_needless_admin") for archiver in archivers),
    )
    changes = describe_changes(plan)
    warnings = [
        f"Warning: {host} does not rotate its audit log until you install logrotate there."
        for host, node in plan["nodes"].items()
        if node["rotation"] and not found[host]["logrotate"]["is_installed"]
    ]
    summary = (changes or ["Nothing needs to change."]) + warnings
    return dict(plan, has_changes=bool(changes), summary=summary)


def renewal_limit(wanted, now_seconds):
    """Returns the time before which a certificate must not expire."""
    return now_seconds + max(int(want["renew_days"]) for want in wanted.values()) * DAY_SECONDS


def is_down(facts):
    return facts.get("unreachable") or facts.get("failed")


def unreachable_hosts(wanted, found):
    hosts = [host for host in found if is_down(found[host])]
    for host in hosts:
        yield f"{host} cannot be inspected: {found[host]['msg'].strip()}"
        yield "Each host needs SSH, systemd, Python 3, iproute2, and a user who can become root."
        if 2 * len(hosts) < len(found):
            yield (f"If {host} is down, bring it back. If it is lost for good, put a new machine "
                   "in its place, or take it out of the inventory after: "
                   f"kvcli member remove {wanted[host]['name']}")
            if host in archive_hosts(wanted):
                yield (f"To move the archiver of {host} meanwhile, name another host in "
                       "kvraft_archive_hosts, and run the playbook again.")
        else:
            yield "If these hosts are lost, see 'A majority is lost' in docs/operate/backup.md."


def wrong_hosts(wanted, found):
    for hosts in group_hosts(found, lambda facts: tuple(sorted(facts["addresses"]))).values():
        if len(hosts) > 1:
            yield f"{listing(hosts)} are the same machine. Correct their ansible_host."
    for host, facts in found.items():
        name = wanted[host]["name"]
        package = wanted[host]["package"]
        for other in facts["other_nodes"]:
            yield (f"{host} has the node {other}, but the inventory calls its node {name}. Correct "
                   f"the host or its kvraft_name. If {other} is obsolete, stop and disable "
                   f"kvnode@{other}, and move /var/lib/kvnode/{other} away.")
        if facts["is_serving"] and not facts["has_data"]:
            yield (f"{host}: {name} runs, but /var/lib/kvnode/{name} has no data. If the data was "
                   f"deleted, run `systemctl stop kvnode@{name}` there, and then the playbook.")
        if package["architecture"] not in (None, facts["architecture"]):
            yield (f"{host} is {facts['architecture']}, but {package['path']} is for "
                   f"{package['architecture']}. Set kvraft_package for this host.")
        if package["format"] == "deb" and facts["dpkg_status"] is None:
            yield f"{host} has no dpkg. Set its kvraft_package to the tarball."
    identities = {host: facts["identity"] for host, facts in found.items() if facts["identity"]}
    clusters = group_hosts(identities, lambda identity: identity["cluster_id"])
    if len(clusters) > 1:
        parts = "; ".join(f"{listing(hosts)} to {id}" for id, hosts in clusters.items())
        yield (f"The hosts belong to different clusters: {parts}. Correct the inventory, or see "
               "'Two clusters by mistake' in docs/operate/backup.md.")


def wrong_addresses(wanted, found):
    """Checks that the address of each node leads to its host, as seen from every host."""
    for host, want in wanted.items():
        name = want["address"]
        own = ips(found[host]["addresses"])
        listen = parse_ip(want["listen"])
        if listen and not listen.is_unspecified and listen not in own:
            yield f"{host} does not have the address {listen}. Correct its kvraft_listen."
        for viewer, facts in found.items():
            resolved = ips(facts["resolved"][name])
            remote = [ip for ip in resolved if not ip.is_loopback]
            if not resolved:
                yield (f"{viewer} cannot resolve {name}. Add it to DNS or to /etc/hosts, or set "
                       f"the kvraft_address of {host} to an IP address.")
            elif not remote and viewer != host:
                yield (f"On {viewer}, {name} is the loopback address {resolved[0]}, which does not "
                       f"lead to {host}. Set the kvraft_address of {host}.")
            # Behind NAT a host lacks the address that others use, and kvraft_listen is set.
            elif remote and not listen and not set(remote) & set(own):
                yield (f"On {viewer}, {name} is {remote[0]}, but {host} does not have that "
                       "address. Correct its kvraft_address, or set kvraft_listen if it is behind "
                       "NAT.")


def missing_members(wanted, found):
    names = [want["name"] for want in wanted.values()]
    for facts in found.values():
        for member in facts["members"]:
            if member["name"] not in names:
                yield (f"The member {member['name']} at {member['peer_addr']} is not in the "
                       "inventory. Add its host, or if it is gone for good, run as admin: "
                       f"kvcli member remove {member['name']}")


def settings_that_would_be_lost(wanted, found):
    for host, facts in found.items():
        settings = facts["settings"]
        if settings is None or settings["first_line"] == HEADER + settings["rest_checksum"]:
            continue
        kept = OWN_SETTINGS + list(further_settings(wanted[host]))
        lost = [name for name in settings["names"] if name not in kept]
        edited = f"{host}: /etc/kvnode/{wanted[host]['name']}.toml was edited by hand, and"
        if lost:
            yield (f"{edited} sets {listing(lost)}. Copy that to kvraft_settings, or delete it "
                   "from the file.")
        for value in lost_addresses(wanted[host], settings["addresses"], found):
            yield (f"{edited} has the address {value}. Make kvraft_address, kvraft_listen and the "
                   "ports in the inventory agree with that. You can change them in a later run.")


def archivers_that_would_be_lost(wanted, found):
    for host in archive_hosts(wanted):
        if found[host]["archiver"]["heading"] not in (None, ARCHIVE_HEADER):
            yield (f"{host}: /etc/kvnode/archive.env was written by hand. Copy its settings to the "
                   "variables kvraft_archive_*, and delete the file.")


def lost_addresses(want, present, found):
    """Returns the addresses in a node's `present` settings that it would no longer have."""
    members = dict(member.partition("=")[::2] for member in present.get("cluster", "").split(","))
    present = {"listen-peer": members.get(want["name"]), **present}
    listen = dict(want, address=listen_host(want, found))
    for kind in ("client", "peer"):
        kept = [None, address(want, f"{kind}_port"), address(listen, f"{kind}_port")]
        for name in (f"listen-{kind}", f"advertise-{kind}"):
            if present.get(name) not in kept:
                yield present[name]


def wrong_certificates(wanted, found, certs):
    """Checks that the certificates on the admin machine are those of this cluster."""
    directory = certs["path"]
    for host, facts in found.items():
        path = f"/etc/kvnode/{wanted[host]['name']}.pem"
        installed = facts["certificate"]
        if installed is None and facts["is_serving"]:
            yield (f"{host}: the node runs without a certificate in {path}. See 'From a cluster "
                   "without TLS' in docs/operate/access.md.")
        elif (installed or facts["has_data"]) and not certs["authorities"]:
            yield (f"{host} has been set up before, but there is no {directory}/ca.crt. Set "
                   "kvraft_certs_dir to the directory with the certificates of this cluster.")
        elif installed and installed["issuer"] not in certs["authorities"]:
            yield (f"{host}: {path} is from another CA than {directory}/ca.crt, so the host may "
                   "belong to another cluster. Correct the host or kvraft_certs_dir. If you are "
                   "replacing the CA, the old one must stay in ca.crt until a run with the new "
                   "ca.key has succeeded.")
    clients = [f"client-{name}" for name in client_names(wanted)]
    for file in [f"node-{want['name']}" for want in wanted.values()] + clients:
        if certs["issued"].get(file, {}).get("is_revoked"):
            yield (f"{directory}/{file}.pem is revoked. Delete {file}.* there, and the next run "
                   "makes a new key and certificate.")


def skipped_ca_rounds(wanted, found, certs, commands):
    """Checks that the running nodes and archivers can talk to those that get their files first."""
    files = [("node", want["name"]) for want in wanted.values()]
    files += [("client", name) for name in client_names(wanted)]
    reissued = [tuple(command[:2]) for command in commands]
    issuers = {
        certs["signer"] if file in reissued else certs["issued"]["-".join(file)]["issuer"]
        for file in files
    }
    directory = certs["path"]
    for host, facts in found.items():
        node = facts["certificate"]
        if not facts["is_serving"] or not node or node["issuer"] not in certs["authorities"]:
            continue
        owners = dict(node=node)
        archiver = facts["archiver"].get("certificate")
        # One that the nodes refuse already has nothing to lose.
        if host in archive_hosts(wanted) and archiver and archiver["issuer"] in trusted_cas(node):
            owners["archiver"] = archiver
        for owner, installed in owners.items():
            if issuers - {None} - trusted_cas(installed):
                yield (f"The {owner} on {host} does not trust the new CA yet. Put the old ca.key "
                       f"back into {directory}, and first complete a run with both CAs in ca.crt.")
            elif installed["issuer"] not in certs["authorities"]:
                yield (f"The {owner} on {host} still has a certificate of the old CA. Put that CA "
                       f"back into {directory}/ca.crt until a run has succeeded.")


def trusted_cas(installed):
    return {installed["issuer"], *installed["trusted"]}


def obstacles_to_issuing(certs, commands):
    if commands and certs["authorities"] and not certs["has_ca_key"]:
        owners = listing([command[1] for command in commands])
        yield f"The certificates of {owners} must be issued, which needs {certs['path']}/ca.key."
    if commands and not certs["has_kvnode"]:
        yield "The admin machine needs kvnode to issue certificates. Install the package on it."


def obstacles_to_founding(certs, is_founding):
    if is_founding and certs["is_founded"]:
        yield (f"No host has data, but {certs['path']}/founded says that a cluster was founded "
               "before. Check the inventory, and that the disks are mounted.")
        yield ("To restore that cluster from a backup, leave out kvraft_found. For another "
               "cluster, set another kvraft_certs_dir. To start again with an empty cluster, "
               "delete that file.")


def certs_commands(wanted, certs, renew_before_seconds):
    """Returns the arguments of the `kvnode certs` commands that bring all files up to date."""
    def is_current(issued):
        # Without the key of the CA, somebody else makes the files, and decides whom they trust.
        has_current_cas = issued["has_current_cas"] or not certs["has_ca_key"]
        has_current_issuer = certs["signer"] in (None, issued["issuer"])
        is_due = issued["until_seconds"] <= renew_before_seconds
        return has_current_cas and has_current_issuer and not is_due

    commands = [] if certs["authorities"] else [["init"]]
    for want in wanted.values():
        issued = certs["issued"].get(f"node-{want['name']}")
        hosts = certificate_hosts(want)
        present = [canonical(host) for host in issued["hosts"]] if issued else []
        if issued is None or not is_current(issued) or not set(hosts) <= set(present):
            # Clients may rely on hosts that were added by hand, so those stay.
            kept = [host for host in present if host != canonical(want["name"])]
            commands.append(["node", want["name"], *dict.fromkeys(hosts + kept)])
    for name in client_names(wanted):
        issued = certs["issued"].get(f"client-{name}")
        if issued is None or not is_current(issued):
            commands.append(["client", name])
    return commands


def certificate_hosts(want):
    hosts = [want["address"], *want["certificate_hosts"]]
    listen = parse_ip(want["listen"])
    if listen and not listen.is_unspecified:
        hosts.append(listen)
    return [canonical(host) for host in hosts]


def plan_node(host, wanted, found, certs, commands, now_seconds):
    want = wanted[host]
    facts = found[host]
    settings = node_settings(host, wanted, found)
    installed = facts["certificate"]
    is_reissued = any(command[:2] == ["node", want["name"]] for command in commands)

    changes = []
    if not has_package(want["package"], facts):
        changes.append("package")
    if (facts["settings"] or {}).get("checksum") != checksum_of(settings):
        changes.append("settings")
    if is_reissued or not has_certificate(certs["issued"][f"node-{want['name']}"], installed):
        changes.append("certificate")
    rotation = audit_rotation(want, facts["logrotate"])
    return dict(
        changes=changes,
        needs_start=bool(changes) or facts["is_restart_pending"] or not facts["is_running"],
        settings=settings,
        rotation=rotation,
        changes_rotation=rotation not in (None, facts["logrotate"]["text"]),
        peer_address=address(want, "peer_port"),
        has_data=facts["has_data"],
        has_expired=installed is not None and installed["until_seconds"] <= now_seconds,
        is_enabled=facts["is_enabled"],
        is_serving=facts["is_serving"],
    )


def audit_rotation(want, logrotate):
    """Returns the content of /etc/logrotate.d/kvnode, or None if that file is somebody else's."""
    if logrotate["text"] and not logrotate["text"].startswith(ROTATION_HEADER):
        return None
    path = str(further_settings(want).get("audit-log", ""))
    # logrotate fails if two of its files name the same log.
    if not path or any(fnmatch.fnmatch(path, pattern) for pattern in logrotate["other_logs"]):
        return ""
    return f"{ROTATION_HEADER}\n{json.dumps(path, ensure_ascii=False)} {ROTATION}"


def plan_archivers(wanted, found, certs, commands, upgraded):
    """Returns `start`, `keep` or `remove` for each host that has or needs an archiver of ours.

    The hosts are in the order of their turns. One without a running archiver is first, because a
    mistake costs nothing there.
    """
    archivers = {}
    for host, facts in sorted(found.items(), key=lambda item: item[1]["archiver"]["is_running"]):
        present = facts["archiver"]
        if host in archive_hosts(wanted):
            is_current = (
                present["is_current"]
                and host not in upgraded
                and present["checksum"] == checksum_of(archive_settings(host, wanted))
                and ["client", "kvarchive"] not in commands
                and has_certificate(certs["issued"]["client-kvarchive"], present["certificate"])
            )
            archivers[host] = "keep" if is_current else "start"
        elif present["heading"] == ARCHIVE_HEADER:
            archivers[host] = "remove"
    # An unchanged archiver that turns out to be broken must not hold up the others.
    return dict(sorted(archivers.items(), key=lambda item: item[1] != "start"))


def archive_labels(wanted, found):
    """Returns the targets of the inventory's archivers as `kvcli cluster archive` shows them."""
    labels = []
    for host in archive_hosts(wanted):
        target = wanted[host]["archive_target"]
        if target.startswith("/"):
            host_name = found[host]["host_name"] if host in found else host
            labels.append(f"{host_name}:{os.path.normpath(target)}")
        else:
            labels.append(target.rstrip("/"))
    return labels


def archive_settings(host, wanted):
    """Returns the content of /etc/kvnode/archive.env, which has secrets."""
    lines = [ARCHIVE_HEADER]
    for name, text in archive_variables(host, wanted).items():
        escaped = re.sub(r'[\\"$`]', r"\\\g<0>", text)
        lines.append(f'{name}="{escaped}"')
    return "\n".join(lines) + "\n"


def archive_variables(host, wanted):
    want = wanted[host]
    variables = {
        "KVARCHIVE_TARGET": want["archive_target"],
        "KVARCHIVE_RECIPIENT": want["archive_recipient"],
        "KVARCHIVE_KEEP": want["archive_keep"],
        "KVARCHIVE_ENDPOINTS": ",".join(address(other, "client_port") for other in wanted.values()),
        "KVARCHIVE_TLS": "/etc/kvnode/archive.pem",
        **dict(sorted(want["archive_environment"].items())),
    }
    return {
        name: json.dumps(value) if isinstance(value, bool) else str(value)
        for name, value in variables.items()
        if value not in ("", None)
    }


def refused_settings(plan, wanted):
    """Asks the programs on the admin machine about the settings that the plan would change."""
    mistakes = {}
    for host, node in plan["nodes"].items():
        if "settings" in node["changes"] and shutil.which("kvnode"):
            mistakes[host] = list(refused_by_kvnode(node["settings"]))
    for host, action in plan["archivers"].items():
        if action == "start" and shutil.which("kvarchive"):
            mistakes.setdefault(host, []).extend(refused_by_kvarchive(host, wanted))
    for mistake in (mistake for own in mistakes.values() for mistake in own):
        yield f"{listing([host for host in mistakes if mistake in mistakes[host]])}: {mistake}"


def refused_by_kvnode(settings):
    with tempfile.NamedTemporaryFile("w", encoding="utf-8") as file:
        file.write(settings)
        file.flush()
        shown = run_program(["kvnode", "config", "show", "--config", file.name], {})
    for line in shown.stderr.splitlines() if shown.returncode != 0 else []:
        reason = re.sub(rf"^(kvnode: |error: |{re.escape(file.name)}[:\d]* )*", "", line)
        if reason.strip():
            yield f"kvnode refuses kvraft_settings or kvraft_host_settings: {reason}"


def refused_by_kvarchive(host, wanted):
    variables = archive_variables(host, wanted)
    own = {name: text for name, text in variables.items() if name.startswith("KVARCHIVE_")}
    # The daily check reads the same file.
    pages = [run_program(["kvarchive", verb, "--help"], {}).stdout for verb in ("run", "verify")]
    known = re.findall(r"KVARCHIVE_\w+", "".join(pages))
    for name in variables:
        similar = difflib.get_close_matches(name.upper(), known, 1, 0.85)
        if name not in known and (name in own or similar):
            hint = f"Did you mean {similar[0]}?" if similar else "See `kvarchive run --help`."
            yield f"kvarchive has no variable {name}. {hint}"
    # No such directory can exist, so the program reads its options and ends, without a connection.
    del own["KVARCHIVE_TLS"]
    tried = run_program(["kvarchive", "run", "/dev/null/archive"], own)
    if tried.returncode == WRONG_USAGE:
        reason = re.sub(r"^(kvarchive: |error: )*", "", tried.stderr.partition("\n")[0])
        yield f"kvarchive refuses the variables kvraft_archive_*: {reason}"


def run_program(command, variables):
    environment = dict(variables, PATH=os.environ.get("PATH", os.defpath))
    return subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True,
                          encoding="utf-8", errors="replace", check=False)


def has_package(package, facts):
    if package["format"] == "deb" and facts["dpkg_status"] != "installed":
        return False
    # An interrupted installation of the tarball may have left all files, but no user.
    if not facts["has_user"]:
        return False
    return all(facts["files"].get(path) == checksum for path, checksum in package["files"].items())


def has_certificate(issued, installed):
    if installed is None:
        return False
    return installed["has_right_mode"] and installed["checksum"] == issued["checksum"]


def turn_rank(want, facts):
    """Returns the key by which the restarts are sorted.

    An unhealthy node is first, because the others wait for it. Then comes one whose update was
    begun before, so that a bad package spreads no further. The leader is last, so that leadership
    moves only once.
    """
    own = [member for member in facts["members"] if member["name"] == want["name"]]
    is_healthy = any(member["reason"] is None for member in own)
    is_leader = any(member["role"] == "leader" for member in own)
    return (is_healthy, not facts["is_restart_pending"], is_leader)


def needed_voters(turns, wanted, found):
    """Refuses at once to restart a voter of a cluster that can never do without one."""
    for host in turns:
        voters = [member["name"] for member in found[host]["members"] if member["voter"]]
        if len(voters) <= 2 and wanted[host]["name"] in voters:
            yield (f"The cluster has only {listing(voters)} as voters, so a restart would stop it. "
                   "Add a third voter first. If you accept the outage, run "
                   "`systemctl stop kvnode.target` on the hosts, and then the playbook.")


def node_settings(host, wanted, found):
    """Returns the content of /etc/kvnode/NAME.toml."""
    want = wanted[host]
    listen = dict(want, address=listen_host(want, found))
    members = [f"{other['name']}={address(other, 'peer_port')}" for other in wanted.values()]
    cluster = ",".join(sorted(members))
    # A node with data ignores this list, so a new one would not be worth a restart.
    if found[host]["has_data"] and found[host]["settings"]:
        cluster = found[host]["settings"]["addresses"].get("cluster") or cluster
    settings = {
        "name": want["name"],
        "cluster": cluster,
        "listen-client": address(listen, "client_port"),
        "listen-peer": address(listen, "peer_port"),
        "advertise-client": address(want, "client_port"),
        "advertise-peer": address(want, "peer_port"),
        "tls": f"/etc/kvnode/{want['name']}.pem",
        **dict(sorted(further_settings(want).items())),
    }
    # Nobody can connect to the wildcard address, so a node refuses to announce it.
    http_host, _, http_port = str(settings.get("listen-http", "")).rpartition(":")
    http_ip = parse_ip(http_host.strip("[]"))
    if http_ip and http_ip.is_unspecified:
        settings.setdefault("advertise-http", address(dict(want, port=http_port), "port"))
    # The JSON of a string, a number, a boolean or a list of them is also valid TOML.
    lines = [f"{key} = {json.dumps(value, ensure_ascii=False)}" for key, value in settings.items()]
    rest = "".join(line + "\n" for line in lines)
    return f"{HEADER}{checksum_of(rest)}\n{rest}"


def further_settings(want):
    return {**want["settings"], **want["host_settings"]}


def checksum_of(text):
    return hashlib.sha256(text.encode()).hexdigest()


def listen_host(want, found):
    """Returns the IP address that a node listens on.

    A node with a host name listens on all addresses. Debian maps a machine's own name to
    127.0.1.1, and the address behind a name may change.
    """
    if want["listen"] or parse_ip(want["address"]):
        return want["listen"] or want["address"]
    resolved = [ip for facts in found.values() for ip in ips(facts["resolved"][want["address"]])]
    has_ipv6 = any(ip.version == 6 and not ip.is_loopback for ip in resolved)
    return "::" if has_ipv6 else "0.0.0.0"


def client_settings(wanted, certs):
    """Returns the content of the admin's settings file for kvcli."""
    endpoints = [address(want, "client_port") for want in wanted.values()]
    tls = json.dumps(certs["path"] + "/client-admin.pem", ensure_ascii=False)
    return f"# Written by Ansible.\nendpoints = {json.dumps(endpoints)}\ntls = {tls}\n"


def chaos_file(wanted):
    """Returns the content of the file with which chaos tests the cluster."""
    lines = [
        "# Written by Ansible, so edit a copy. See docs/testing/deployed.md.",
        'tls = "client-admin.pem"',
    ]
    for want in wanted.values():
        entry = dict(name=want["name"], client=address(want, "client_port"))
        entry["run"] = root_command(want["login"])
        lines += ["", "[[node]]"]
        for key, value in entry.items():
            lines.append(f"{key} = {json.dumps(value, ensure_ascii=False)}")
    return "\n".join(lines) + "\n"


def root_command(login):
    """Returns the words that run another command as root on a host, as Ansible does."""
    if login["connection"] == "local":
        return ["sudo"]
    words = ["ssh"] + shlex.split(login["options"])
    key = login["key"] and os.path.abspath(os.path.expanduser(login["key"]))
    for option, value in [("-p", login["port"]), ("-l", login["user"]), ("-i", key)]:
        if value:
            words += [option, str(value)]
    words += ["--", login["host"]]
    return words if login["user"] == "root" else words + ["sudo"]


def describe_changes(plan):
    """Returns the plan as lines for people, in the order in which it is carried out."""
    lines = ["Run: kvnode certs " + " ".join(command) for command in plan["certs_commands"]]
    nodes = plan["nodes"]

    def describe(host, verb):
        changes = nodes[host]["changes"]
        return f"{host}: " + (f"install the {listing(changes)}, and {verb}." if changes else
                              f"{verb}.")

    for host, node in nodes.items():
        if node["needs_start"] and not node["is_serving"]:
            lines.append(describe(host, "start the node"))
        elif not node["is_enabled"]:
            lines.append(f"{host}: start the node at boot.")
    if plan["founder"]:
        lines.append(f"Found a cluster of {listing(list(nodes))}.")
    if plan["needs_admin"]:
        lines.append("Create the user admin.")
    lines += [describe(host, "restart the node") for host in plan["turns"]]
    for host, node in nodes.items():
        if node["changes_rotation"]:
            lines.append(f"{host}: {'write' if node['rotation'] else 'remove'} the rule for "
                         "rotating the audit log.")
    if plan["demotes_archiver"]:
        lines.append("Give the user kvarchive the role backup instead of admin.")
    verbs = dict(start="update and start", remove="remove")
    for host, action in plan["archivers"].items():
        if action != "keep":
            lines.append(f"{host}: {verbs[action]} the archiver.")
    return lines


def address(want, port):
    host = want["address"]
    return f"[{host}]:{want[port]}" if ":" in host else f"{host}:{want[port]}"


def is_host_name(text):
    label = r"[A-Za-z0-9]([A-Za-z0-9_-]{0,61}[A-Za-z0-9])?"
    return bool(re.fullmatch(rf"({label}\.)*{label}", text)) and not text.split(".")[-1].isdigit()


def parse_ip(text):
    try:
        return ipaddress.ip_address(str(text))
    except ValueError:
        return None


def ips(texts):
    return [ipaddress.ip_address(text.partition("%")[0]) for text in texts]


def canonical(host):
    return str(parse_ip(host) or host).lower()


def group_hosts(values, key):
    """Returns the hosts of a mapping from hosts to values, grouped by `key` of their value."""
    groups = {}
    for host, value in values.items():
        groups.setdefault(key(value), []).append(host)
    return groups


def listing(words):
    return words[0] if len(words) == 1 else f"{', '.join(words[:-1])} and {words[-1]}"


class ActionModule(ActionBase):
    # One run decides for all hosts. This also makes Ansible refuse the strategy `free`, under which
    # the hosts would not take turns.
    BYPASS_HOST_LOOP = True

    def run(self, tmp=None, task_vars=None):
        result = super().run(tmp, task_vars)
        try:
            result.update(self.decide(self._task.args, task_vars))
        except Problems as problems:
            result.update(failed=True, msg="Nothing was changed.", advice=list(problems.args))
            result["_ansible_verbose_always"] = True
        return result

    def decide(self, args, task_vars):
        hosts = args["hosts"]
        if not hosts or set(hosts) != set(task_vars["ansible_play_batch"]):
            raise Problems(
                "The role must run on all hosts of kvraft_group together, and on no others, so do "
                "not use --limit or `serial`. It restarts one node at a time by itself."
            )
        hostvars = task_vars["hostvars"]
        wanted = {
            host: {**hostvars[host]["_kvraft_wanted"], **hostvars[host]["_kvraft_secrets"]}
            for host in hosts
        }
        if args["stage"] == "inventory":
            return check_inventory(wanted)
        if args["stage"] == "archive_settings":
            settings = {host: archive_settings(host, wanted) for host in archive_hosts(wanted)}
            return dict(settings=settings)
        found = {host: hostvars[host]["_kvraft_found"] for host in hosts}
        may_found = args["may_found"] is True
        plan = make_plan(wanted, found, args["certs"], may_found, time.time())
        stop_at(refused_settings(plan, wanted))
        return plan
