#!/usr/bin/python
"""The steps of the role that run on a host. They work with nodes of the previous release, too."""

DOCUMENTATION = """
module: kvraft_node
short_description: Inspects, updates or waits for the kvraft node of a host
description: Carries out one step of the role kvraft. It is not meant for other roles.
author: The kvraft authors
options:
  step:
    description: The name of the method of the class Node to run.
    type: str
    required: true
  name:
    description: The name of the member.
    type: str
    required: true
  endpoints:
    description: The client addresses of all hosts of the inventory, as HOST:PORT.
    type: list
    elements: str
    required: true
  timeout_seconds:
    description: How long a step may wait.
    type: int
    default: 300
  package:
    description: For the step install, the uploaded file. Its directory is deleted afterwards.
    type: path
  peer_address:
    description: For the step join, where the other nodes reach this one.
    type: str
  has_cluster:
    description: For the step join, whether any host has data.
    type: bool
  settings:
    description: For the step check_settings, the text of the node's new settings.
    type: str
  is_changed:
    description: For the step try_archiver, whether the archiver has got new files.
    type: bool
  labels:
    description: For the step find_unused_archives, the targets that are in use.
    type: list
    elements: str
"""

import contextlib
import glob
import grp
import hashlib
import json
import os
import platform
import re
import select
import shutil
import socket
import sys
import tempfile
import time

from ansible.module_utils.basic import AnsibleModule

STATE_DIR = "/var/lib/kvnode"
KVNODE = "/usr/bin/kvnode"
KVCLI = "/usr/bin/kvcli"
KVARCHIVE = "/usr/bin/kvarchive"
ARCHIVE_SETTINGS = "/etc/kvnode/archive.env"
ARCHIVE_CERTIFICATE = "/etc/kvnode/archive.pem"
ARCHIVE_FILES = (ARCHIVE_CERTIFICATE, ARCHIVE_SETTINGS)
ROTATION = "/etc/logrotate.d/kvnode"

# A copy of the archiver's service, which saves once with the new files, and its messages.
TRIAL_UNIT = "kvarchive-trial.service"
TRIAL_FILE = "/run/systemd/system/" + TRIAL_UNIT
TRIAL_LOG = "/run/kvarchive-trial.log"

# The first level of a cluster that has the role `backup`.
BACKUP_LEVEL = 7

# This file exists from the first change of a node's files until its restart, so that the next run
# finishes an interrupted one. A reboot restarts the node too, and empties /run.
RESTART_PENDING = "/run/kvraft-restart-pending"

# The settings whose values the plan gets. It only learns the names of the others.
ADDRESS_SETTINGS = [
    "cluster", "listen-client", "listen-peer", "advertise-client", "advertise-peer",
]

# How long a node must stay healthy, so that one that fails just after its start stops the run.
SETTLE_SECONDS = 3

# The limit for things that take a moment if they work at all, such as opening a connection.
SHORT_WAIT_SECONDS = 30

# The exit code of `kvcli user whoami` for a client that is not a user.
NO = 1

# The exit code of kvcli for a request that the client has no role for.
REFUSED = 5

# The exit code of kvarchive for an archive that is up to date, but has a gap.
GAP = 7


class Trouble(Exception):
    """A reason to stop the run. Its arguments are the cause, and then lines of advice."""


def obstacle_to_stopping(name, status):
    """Returns why the member `name` must not be stopped now, or None if it may.

    `status` is the document of `kvcli status`. An unhealthy member may stop while the others have
    a healthy majority. A healthy one also waits for every other member, because the role stops at
    the first trouble rather than use up the cluster's last reserve.
    """
    if status["verdict"] not in ("healthy", "degraded"):
        return "the status of the cluster is " + status["verdict"]
    members = members_of(status)
    others = [member for member in members if member["name"] != name]
    unhealthy = [member for member in others if member["reason"] is not None]
    voter_count = sum(member["voter"] for member in members)
    remaining_count = sum(member["voter"] for member in others if member not in unhealthy)
    troubles = "".join(f"; {member['name']}: {member['reason']}" for member in unhealthy)
    if remaining_count <= voter_count // 2:
        return f"the majority needs it{troubles}"
    if unhealthy and obstacle_to_health(name, status) is None:
        return f"another member is not healthy{troubles}"
    return None


def obstacle_to_health(name, status, is_whole_cluster=False):
    """Returns why the member `name`, or else the whole cluster, is not healthy, or None."""
    if status["verdict"] not in (["healthy"] if is_whole_cluster else ["healthy", "degraded"]):
        return "the status of the cluster is " + status["verdict"]
    for member in members_of(status):
        if member["name"] == name:
            return member["reason"]
    return "it is not a member"


def members_of(status):
    """Returns the rows of a status that are members, and not just endpoints that were asked."""
    return [node for node in status["nodes"] if node["voter"] is not None]


def archiver_rights(user, level):
    """Compares the archiver's `user`, which may be None, with what it needs at this level."""
    roles = [role["role"] for role in (user or {}).get("roles", []) if role["prefix"] == ""]
    can_be_backup = level >= BACKUP_LEVEL
    return dict(
        is_unknown=user is None,
        is_admin="admin" in roles,
        can_be_backup=can_be_backup,
        lacks_role=("backup" if can_be_backup else "admin") not in roles,
        has_needless_admin=can_be_backup and "admin" in roles,
    )


class Node:
    """The node of this host. Each public method is a step, and returns the module's result."""

    def __init__(self, module):
        self.module = module
        self.params = module.params
        self.name = module.params["name"]
        self.unit = f"kvnode@{self.name}"
        self.data_dir = f"{STATE_DIR}/{self.name}"
        self.settings = f"/etc/kvnode/{self.name}.toml"
        self.certificate = f"/etc/kvnode/{self.name}.pem"

    def inspect(self):
        """Describes the host for the plan. The result contains no secret."""
        if not os.path.isdir("/run/systemd/system"):
            raise Trouble("This host does not run systemd, which the role needs.")
        hosts = [split_address(endpoint)[0] for endpoint in self.params["endpoints"]]
        files = glob.glob("/usr/bin/kv*") + glob.glob("/usr/lib/systemd/system/kv*")
        is_serving = self._is_serving()
        members = self._describe_members() if is_serving else []
        return dict(
            host_name=platform.node(),
            architecture=platform.machine(),
            addresses=self._own_addresses(),
            resolved={host: resolve(host) for host in hosts},
            files={path: checksum(path) for path in files},
            dpkg_status=self._dpkg_status(),
            has_user=service_group_id() is not None,
            is_enabled=self._property("UnitFileState") == "enabled",
            is_running=self._pid() != 0,
            is_serving=is_serving,
            is_restart_pending=os.path.exists(RESTART_PENDING) or self._runs_old_program(),
            has_data=has_data(self.data_dir),
            identity=read_identity(self.data_dir),
            other_nodes=self._other_nodes(),
            settings=self._describe_settings(),
            certificate=self._describe_certificate(self.certificate),
            archiver=self._describe_archiver(any(row["role"] == "leader" for row in members)),
            logrotate=self._describe_logrotate(),
            members=members,
        )

    def check_settings(self):
        """Checks new settings with the present program and certificate. It changes nothing."""
        with tempfile.NamedTemporaryFile("w", encoding="utf-8", dir="/run") as file:
            file.write(self.params["settings"])
            file.flush()
            os.chmod(file.name, 0o644)
            self._check(file.name, self.certificate)
        return {}

    def install(self):
        """Installs the package or the tarball, which restarts nothing."""
        package = self.params["package"]
        try:
            # A sick node may be unable to report on the cluster. `restart` decides about it.
            if self._is_serving() and not obstacle_to_health(self.name, self._status()):
                self._wait_until_spare(self.certificate)
            touch(RESTART_PENDING)
            if package.endswith(".deb"):
                self._install_deb(package)
            else:
                self._install_tarball(package)
        finally:
            shutil.rmtree(os.path.dirname(package))
        return dict(changed=True)

    def start(self):
        """Starts a node that does not serve with its new files. Other hosts may do the same."""
        def refuse_if_serving(_):
            if self._is_serving() and self._property("ActiveState") != "activating":
                raise Trouble(
                    f"{self.name} has started meanwhile, so the majority may need it.",
                    "Run the playbook again, and it will restart the node in its turn.",
                )

        self._switch(refuse_if_serving)
        return dict(changed=True)

    def restart(self):
        """Restarts the node with its new files once the cluster can spare it, and waits for it."""
        # Asking with the new certificate also proves that the other nodes accept it.
        verdict = self._switch(self._wait_until_spare)
        # A node can follow its leader and still be of no use, for example if its memory is full.
        self._wait_until_healthy(verdict == "healthy", self.params["timeout_seconds"])
        return dict(changed=True)

    def wait(self):
        """Waits until this node is healthy, whatever the state of the others."""
        self._wait_until_healthy(False, self.params["timeout_seconds"])
        return {}

    def verify(self):
        """Checks that the whole cluster is healthy."""
        self._wait_until_healthy(True, self._short_wait_seconds())
        return {}

    def connect(self):
        """Checks that this host can connect to each of the endpoints."""
        def obstacle():
            for endpoint in self.params["endpoints"]:
                try:
                    socket.create_connection(split_address(endpoint), timeout=5).close()
                except OSError as error:
                    return f"{endpoint}: {error}"
            return None

        why = wait_for(obstacle, self._short_wait_seconds())
        if why is not None:
            raise Trouble(
                f"{self.name} cannot connect to {why}. Nothing was founded.",
                "Open the client port and the peer port between all nodes, and run this again.",
            )
        return {}

    def found(self):
        """Founds the cluster. The node itself refuses if it reaches a member that has data."""
        self._run(KVNODE, "found", "--data-dir", self.data_dir)
        return dict(changed=True)

    def join(self):
        """Waits until an empty node has joined, and otherwise says which command it needs."""
        if not self.params["has_cluster"]:
            raise Trouble(
                f"{self.name} is installed and waits, because no host has any data.",
                "If this is a new cluster, run the playbook again with -e kvraft_found=true.",
                "If the cluster has lost its data, restore it from a backup: see "
                "docs/operate/ansible.md.",
            )

        def obstacle():
            return None if has_data(self.data_dir) else "it has no data"

        if wait_for(obstacle, self._short_wait_seconds()) is None:
            return {}
        raise Trouble(f"{self.name} has no data, and waits.", *self._advice_for_joining())

    def create_admin(self):
        """Makes the user `admin` an admin of all keys, unless the cluster has such a user."""
        code, users, error = self._kvcli("user", "list", "-o", "json")
        if code == REFUSED:
            return {}  # roles are enforced
        if code != 0:
            raise Trouble(f"{self.name} cannot list the users: {error.strip()}")
        commands = [
            # The cluster refuses a first admin who has no token, unless that user asks. The
            # admin's certificate stays off the nodes, so we make a token and throw it away.
            ["token", "admin", "--replace"],
            ["grant", "admin", "admin", "--all"],
        ]
        if not any(user["name"] == "admin" for user in json.loads(users)):
            commands.insert(0, ["add", "admin"])
        for command in commands:
            code, _, error = self._kvcli("user", *command)
            if code != 0:
                raise Trouble(
                    f"`kvcli user {command[0]}` has failed with exit code {code}: {error.strip()}",
                    "The cluster has no admin yet. Run the playbook again to finish it.",
                )
        return dict(changed=True)

    def try_archiver(self):
        """Finds out which role the archiver's user lacks, or no longer needs."""
        def obstacle():
            level = self._level()
            is_rising = level["pinned"] is None and level["level"] < level["supported"]
            return "the level is about to rise" if is_rising else None

        wait_for(obstacle, self._short_wait_seconds())
        suffix = ".new" if self.params["is_changed"] else ""
        return self._archiver_rights(ARCHIVE_CERTIFICATE + suffix)

    def start_archiver(self):
        """Starts the archiver with the files archive.env.new and archive.pem.new, if they work.

        The old process goes on until a trial with the new files has written to the target.
        """
        self._hide_secrets()
        try:
            # The previous release has no such command, so only its archive can show that it works.
            has_trial = self._try(KVARCHIVE, "save", "--help")[0] == 0
            if has_trial:
                self._save_with_new_files()
            self._switch_archiver(must_check_archive=not has_trial)
        finally:
            remove_spare_archive_files()
        return dict(changed=True)

    def check_archiver(self):
        """Waits until the archiver runs, and its archive is up to date."""
        def trouble(why, messages):
            return Trouble(
                f"The archiver on {self.name} does not work: {why}",
                *messages,
                "No further archiver was touched. Remove the cause, and run the playbook again.",
            )

        self._hide_secrets()
        remove_spare_archive_files()
        self._wait_for_archive(trouble)
        return {}

    def remove_archiver(self):
        """Stops the archiver, and deletes its settings and certificate. The archive remains."""
        self._stop_archiver()
        remove_spare_archive_files()
        remove(ARCHIVE_CERTIFICATE)
        remove(ARCHIVE_SETTINGS)
        return dict(changed=True)

    def find_unused_archives(self):
        """Returns advice for each archive that the cluster knows, but the inventory does not."""
        code, archives, _ = self._kvcli("cluster", "archive", "-o", "json")
        return dict(hints=[
            f"The nodes keep their log for {archive['target']}, which the inventory does not name. "
            f"If no other archiver uses it, run: kvcli cluster archive --forget {archive['id']}"
            for archive in (json.loads(archives) if code == 0 else [])
            if archive["target"].rstrip("/") not in self.params["labels"]
        ])

    def _archiver_rights(self, certificate):
        # A cluster without an admin refuses nobody. It must not get one, which would turn on roles.
        code, _, error = self._kvcli("user", "list")
        if code == 0:
            return {}
        if code == REFUSED:
            code, user, error = self._kvcli("user", "whoami", "-o", "json", certificate=certificate)
            if code in (0, NO, REFUSED):
                user = json.loads(user) if code == 0 else None
                return archiver_rights(user, self._level()["level"])
        raise Trouble(f"{self.name} cannot ask for the roles of the archiver: {error.strip()}")

    def _level(self):
        code, level, error = self._kvcli("cluster", "level", "-o", "json")
        if code != 0:
            raise Trouble(f"{self.name} cannot ask for the cluster's level: {error.strip()}")
        return json.loads(level)

    def _hide_secrets(self):
        # A server may quote the credentials in its error. Ansible hides these values in the result.
        for path in (ARCHIVE_SETTINGS, ARCHIVE_SETTINGS + ".new"):
            for name, value in read_environment(path).items():
                if re.search("KEY|TOKEN|SECRET", name):
                    self.module.no_log_values.add(value)

    def _save_with_new_files(self):
        """Runs `kvarchive save`, which always uploads something, in the sandbox of the service."""
        def obstacle():
            is_running = self._property("SubState", TRIAL_UNIT) == "running"
            return "it has not finished within kvraft_timeout_seconds" if is_running else None

        self._end_trial()
        try:
            write(TRIAL_FILE, trial_unit(self._run("systemctl", "cat", "kvarchive")))
            self._run("systemctl", "daemon-reload")
            code, _, error = self._try("systemctl", "start", TRIAL_UNIT)
            why = wait_for(obstacle, self.params["timeout_seconds"]) if code == 0 else error.strip()
            if why is None and self._property("SubState", TRIAL_UNIT) != "exited":
                why = "`kvarchive save` has failed"
            if why is not None:
                raise self._archiver_refusal(why, read(TRIAL_LOG).splitlines()[-8:])
        finally:
            self._end_trial()

    def _end_trial(self):
        if os.path.exists(TRIAL_FILE):
            self._try("systemctl", "stop", TRIAL_UNIT)
            self._try("systemctl", "reset-failed", TRIAL_UNIT)
            remove(TRIAL_FILE)
            self._try("systemctl", "daemon-reload")
        remove(TRIAL_LOG)

    def _switch_archiver(self, must_check_archive):
        """Restarts the archiver with the new files, and with the old ones unless it then lasts."""
        was_enabled = self._property("UnitFileState", "kvarchive") == "enabled"
        was_running = self._pid("kvarchive") != 0
        for path in ARCHIVE_FILES:
            remove(path + ".old")
            if os.path.exists(path):
                os.link(path, path + ".old")
        try:
            for path in ARCHIVE_FILES:
                replace(path + ".new", path)
            self._run("systemctl", "enable", "kvarchive")
            self._run("systemctl", "restart", "kvarchive")
            pid = self._pid("kvarchive")
            time.sleep(SETTLE_SECONDS)
            if pid == 0 or self._pid("kvarchive") != pid:
                raise self._archiver_refusal("it has stopped", self._journal("kvarchive"))
            if must_check_archive:
                self._wait_for_archive(self._archiver_refusal)
        except (Trouble, OSError):
            self._stop_archiver()
            for path in ARCHIVE_FILES:
                if os.path.exists(path + ".old"):
                    os.rename(path + ".old", path)
                else:
                    remove(path)
            if was_enabled:
                self._try("systemctl", "enable", "kvarchive")
            if was_enabled or was_running:
                self._try("systemctl", "start", "kvarchive")
            raise

    def _stop_archiver(self):
        # After a return to an old package there is no unit file, and so these may fail.
        self._try("systemctl", "stop", "kvarchive")
        self._try("systemctl", "disable", "kvarchive")

    def _archiver_refusal(self, why, messages):
        return Trouble(
            f"The archiver on {self.name} does not work with the new files: {why}",
            *messages,
            f"{self.name} keeps its old settings, and no further archiver was touched.",
            "Correct the variables kvraft_archive_*, and run the playbook again.",
        )

    def _wait_for_archive(self, trouble):
        """Waits until the archiver runs and its archive is up to date, or raises `trouble(...)`."""
        environment = read_environment(ARCHIVE_SETTINGS)

        def obstacle():
            if self._property("ActiveState", "kvarchive") == "failed":
                raise trouble("it has stopped", self._journal("kvarchive"))
            return self._obstacle_to_archiving(environment)

        why = wait_for(obstacle, self.params["timeout_seconds"])
        if why is not None:
            raise trouble(why, self._journal("kvarchive"))

    def _obstacle_to_archiving(self, environment):
        """Returns why the archiver does not run or the archive is not up to date, or None."""
        pid = self._pid("kvarchive")
        if pid == 0:
            return "it does not run"
        command = [KVARCHIVE, "status", environment["KVARCHIVE_TARGET"]]
        # Other clusters may share the target.
        command += ["--cluster", read_identity(self.data_dir)["cluster_id"]]
        code, _, error = self.module.run_command(
            command, environ_update=environment, expand_user_and_vars=False
        )
        if code not in (0, GAP):
            return error.strip()
        # The archive may be the work of another process, so this one must last as well.
        time.sleep(max(0, self._archiver_start_time() + SETTLE_SECONDS - time.time()))
        return None if self._pid("kvarchive") == pid else "it has restarted"

    def _is_archiver_current(self):
        """Returns whether the archiver is enabled, and has started since its files were written."""
        pid = self._pid("kvarchive")
        if pid == 0 or self._property("UnitFileState", "kvarchive") != "enabled":
            return False
        started = self._archiver_start_time()
        return not self._is_newer_than_process(pid, KVARCHIVE) and all(
            os.path.exists(path) and os.path.getctime(path) < started
            for path in ARCHIVE_FILES
        )

    def _archiver_start_time(self):
        microseconds = int(self._property("ExecMainStartTimestampMonotonic", "kvarchive"))
        return time.time() - time.monotonic() + microseconds / 1e6

    def _describe_archiver(self, has_leader):
        if not os.path.exists(ARCHIVE_SETTINGS):
            return dict(heading=None, is_current=False, is_running=False)
        rights = {}
        if has_leader:
            with contextlib.suppress(Trouble):  # the archiver's turn reports it
                rights = self._archiver_rights(ARCHIVE_CERTIFICATE)
        return dict(
            heading=archive_heading(),
            checksum=checksum(ARCHIVE_SETTINGS),
            certificate=self._describe_certificate(ARCHIVE_CERTIFICATE),
            is_current=self._is_archiver_current(),
            is_running=self._pid("kvarchive") != 0,
            has_needless_admin=rights.get("has_needless_admin", False),
        )

    def _describe_logrotate(self):
        paths = ["/etc/logrotate.conf", *glob.glob("/etc/logrotate.d/*")]
        texts = [read(path) for path in paths if path != ROTATION and os.path.isfile(path)]
        lines = re.findall(r"""(?m)^\s*["']?/.*""", "\n".join(texts))
        return dict(
            is_installed=shutil.which("logrotate") is not None,
            text=read(ROTATION),
            other_logs=re.findall(r"""/[^\s"'{]+""", "\n".join(lines)),
        )

    def _switch(self, guard):
        """Checks the files NAME.toml.new and NAME.pem.new, and starts the node with them.

        Just before, it calls `guard` with the path of the new certificate. Returns its result.
        """
        new_settings = self.settings + ".new"
        new_certificate = self.certificate + ".new"
        try:
            self._check(new_settings, new_certificate)
            result = guard(new_certificate)
            touch(RESTART_PENDING)
            replace(new_certificate, self.certificate)
            replace(new_settings, self.settings)
        finally:
            remove(new_settings)
            remove(new_certificate)
        code, _, error = self._try("systemctl", "restart", self.unit)
        if code != 0:
            raise Trouble(f"{self.name} does not start: {error.strip()}", *self._diagnosis())
        if self._is_newer_than_process(self._pid("kvetcd"), "/usr/bin/kvetcd"):
            self._run("systemctl", "try-restart", "kvetcd")
        remove(RESTART_PENDING)
        return result

    def _wait_until_healthy(self, is_whole_cluster, timeout_seconds):
        """Waits until the node has been healthy for a few seconds in one process."""
        def obstacle():
            if self._property("ActiveState") in ("failed", "inactive"):
                raise Trouble(f"{self.name} has stopped.", *self._diagnosis())
            pid = self._pid()
            deadline = time.monotonic() + SETTLE_SECONDS
            while True:
                why = obstacle_to_health(self.name, self._status(), is_whole_cluster)
                if why is None and self._pid() != pid:
                    why = "it has restarted"
                if why is not None or deadline <= time.monotonic():
                    return why
                time.sleep(1)

        why = wait_for(obstacle, timeout_seconds)
        if why is not None:
            raise Trouble(f"{self.name} is not well: {why}", *self._diagnosis())

    def _install_deb(self, package):
        # The package would restart the archiver at once. Ours has to wait for its turn, and this
        # variable makes systemctl ignore the package's commands.
        offline = ["env", "SYSTEMD_OFFLINE=1"] if archive_heading() else []

        # apt-get would skip a package that was built again under the same version.
        def obstacle():
            code, _, error = self._try(*offline, "dpkg", "--install", package)
            if code != 0 and "lock" not in error:
                raise Trouble("The package cannot be installed.", *error.splitlines())
            return error.strip() if code != 0 else None

        why = wait_for(obstacle, self.params["timeout_seconds"])
        if why is not None:
            raise Trouble(f"Another program keeps dpkg busy: {why}")
        self._run("systemctl", "daemon-reload")

    def _install_tarball(self, package):
        self._run("tar", "--extract", "--file", package, "--directory", "/usr",
                  "--strip-components=1", "--no-overwrite-dir")
        self._run("systemd-sysusers", "kvnode.conf")
        self._run("install", "-d", "/etc/kvnode", "/etc/kvetcd")
        self._run("install", "-d", "-o", "kvnode", "-g", "kvnode", "-m", "0700", STATE_DIR)
        self._run("systemctl", "daemon-reload")

    def _check(self, settings, certificate):
        code, _, error = self._try(KVNODE, "config", "check", "--config", settings,
                                   "--tls", certificate, "--data-dir", self.data_dir)
        if code != 0:
            warning = ("Its new package is installed already, so do not restart the node or its "
                       "host until a run has succeeded.")
            raise Trouble(
                f"{self.name} would not start with the new files, so it keeps its old ones.",
                *error.splitlines(),
                *([warning] if self._runs_old_program() else []),
                "Correct the inventory, and run the playbook again.",
            )

    def _wait_until_spare(self, certificate):
        """Waits until the cluster can do without this node, and returns its verdict then."""
        status = {}

        def obstacle():
            status.update(self._status(certificate))
            return obstacle_to_stopping(self.name, status) if self._is_serving() else None

        why = wait_for(obstacle, self.params["timeout_seconds"])
        if why is not None:
            raise Trouble(
                f"{self.name} was not restarted, because {why}.",
                *self._doctor(certificate),
                "Run the playbook again when the cluster is healthy. If you accept an outage "
                f"instead, first run this on the host: systemctl stop {self.unit}",
            )
        return status["verdict"]

    def _advice_for_joining(self):
        status = self._status()
        says = "It says: " + self._property("StatusText")
        unmounted = f"If its disk is only not mounted, stop {self.unit}, and mount {STATE_DIR}."
        member = f"{self.name}={self.params['peer_address']}"
        again = "Then run the playbook again."
        if status["verdict"] == "no-quorum":
            lost = "The others cannot serve. See 'A majority is lost' in docs/operate/backup.md."
            return [says, unmounted, lost]
        if status["verdict"] not in ("healthy", "degraded"):
            return [says, *self._doctor(self.certificate)]
        if any(other["name"] == self.name for other in members_of(status)):
            command = f"kvcli member replace {self.name} {member}"
            return [says, unmounted, f"If its data is lost, run as admin: {command}", again]
        add = f"To make it a new voter, run as admin: kvcli member add {member}"
        return [says, add, "For a read replica or a standby, append --learner.", again]

    def _diagnosis(self):
        """Returns the lines that explain why the node is unwell, and what to do."""
        return [
            *self._doctor(self.certificate),
            *self._journal(self.unit),
            "No further node was touched. Remove the cause, and run the playbook again.",
        ]

    def _journal(self, unit):
        _, text, _ = self._try("journalctl", "--quiet", "--output=cat", "--lines=8", "--unit", unit)
        return [f"The end of `journalctl -u {unit}`:", *("  " + line for line in text.splitlines())]

    def _doctor(self, certificate):
        code, findings, error = self._kvcli("doctor", certificate=certificate)
        lines = [] if code == 0 else (findings or error).splitlines()
        return ["`kvcli doctor` says:", *("  " + line for line in lines)] if lines else []

    def _status(self, certificate=None):
        _, document, _ = self._kvcli("status", "-o", "json", certificate=certificate)
        try:
            return json.loads(document)
        except ValueError:
            return dict(verdict="unknown", nodes=[])

    def _kvcli(self, *args, certificate=None):
        """Runs kvcli with the certificate of the node, which has no role."""
        # The inventory may have new addresses, at which no node listens yet.
        present = self._read_settings()
        own = [present[key] for key in ("advertise-client", "listen-client") if key in present]
        own = [address for address in own if not address.startswith(("0.0.0.0:", "[::]:"))]
        endpoints = ",".join(dict.fromkeys(self.params["endpoints"] + own))
        tls = certificate or self.certificate
        return self._try(KVCLI, "--endpoints", endpoints, "--tls", tls, *args)

    def _is_serving(self):
        """Returns whether the node may be part of a majority. In doubt, it is."""
        if self._pid() == 0:
            return False
        return has_data(self.data_dir) or "has no data" not in self._property("StatusText")

    def _runs_old_program(self):
        return self._is_newer_than_process(self._pid(), KVNODE)

    @staticmethod
    def _is_newer_than_process(pid, program):
        """Returns whether `program` was replaced after the process `pid` had started from it."""
        try:
            return os.readlink(f"/proc/{pid}/exe") == program + " (deleted)"
        except OSError:
            return False

    def _other_nodes(self):
        """Returns the names of the other nodes that run on this host, or have their data here."""
        _, units, _ = self._try("systemctl", "list-units", "--plain", "--no-legend",
                                "--state=active,activating", "kvnode@*")
        names = set(re.findall(r"kvnode@(\S+)\.service ", units))
        for path in glob.glob(STATE_DIR + "/*"):
            identity = read_identity(path)
            # A directory that was moved aside no longer has the name of its member.
            if identity and identity["name"] == os.path.basename(path):
                names.add(identity["name"])
        return sorted(names - {self.name})

    def _own_addresses(self):
        return re.findall(r" inet6? ([^/ ]+)", self._run("ip", "-oneline", "address"))

    def _dpkg_status(self):
        """Returns the state of the package, such as `installed`, or None without dpkg."""
        if shutil.which("dpkg-query") is None:
            return None
        return self._try("dpkg-query", "--show", "--showformat=${db:Status-Status}", "kvraft")[1]

    def _read_settings(self):
        """Returns the keys of the node's settings, each with the first word of its value."""
        line = r"""(?m)^\s*["']?([\w-]+)["']?\s*=\s*["']?([^\s"']*)"""
        return dict(re.findall(line, read(self.settings)))

    def _describe_settings(self):
        if not os.path.exists(self.settings):
            return None
        first_line, _, rest = read(self.settings).partition("\n")
        settings = self._read_settings()
        return dict(
            checksum=checksum(self.settings),
            first_line=first_line,
            rest_checksum=hashlib.sha256(rest.encode()).hexdigest(),
            names=sorted(settings),
            addresses={name: settings[name] for name in ADDRESS_SETTINGS if name in settings},
        )

    def _describe_certificate(self, path):
        # The file also has the private key, which must not get into the result.
        pattern = r"(?s)-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----"
        found = re.findall(pattern, read(path))
        if not found:
            return None
        stat = os.stat(path)
        return dict(
            checksum=checksum(path),
            pem=found[0],
            ca_pems=found[1:],
            has_right_mode=stat.st_mode & 0o777 == 0o640 and stat.st_gid == service_group_id(),
        )

    def _describe_members(self):
        fields = ("name", "peer_addr", "role", "voter", "reason")
        return [{field: member[field] for field in fields} for member in members_of(self._status())]

    def _short_wait_seconds(self):
        return min(SHORT_WAIT_SECONDS, self.params["timeout_seconds"])

    def _pid(self, unit=None):
        return int(self._property("MainPID", unit) or 0)

    def _property(self, name, unit=None):
        return self._run("systemctl", "show", "--value", "--property", name, unit or self.unit)

    def _run(self, *command):
        code, output, error = self._try(*command)
        if code != 0:
            raise Trouble(f"`{' '.join(command)}` has failed.", *error.splitlines())
        return output.strip()

    def _try(self, *command):
        """Runs a command, and returns its exit code, its output and its error messages."""
        if shutil.which(command[0]) is None:
            return 127, "", f"{command[0]} is not installed"
        return self.module.run_command(list(command), expand_user_and_vars=False)


def wait_for(obstacle, timeout_seconds):
    """Calls `obstacle` until it returns None or the time is up, and returns its last result."""
    deadline = time.monotonic() + timeout_seconds
    while True:
        why = obstacle()
        if has_ansible_left():
            raise Trouble("The run was interrupted.")
        if why is None or deadline <= time.monotonic():
            return why
        time.sleep(0.5)


def has_ansible_left():
    """Returns whether nobody reads our output any more, as after Ctrl-C.

    No signal tells a module that. If it went on, it could restart its node during the next run.
    """
    poll = select.poll()
    poll.register(sys.stdout, 0)  # errors and hang-ups are always reported
    return bool(poll.poll(0))


def trial_unit(service):
    """Returns the unit for a trial, given the archiver's own with all that was added to it."""
    return "\n".join([
        service.replace(ARCHIVE_SETTINGS, ARCHIVE_SETTINGS + ".new"),
        "[Service]",
        "ExecStart=",
        f"ExecStart={KVARCHIVE} save --tls {ARCHIVE_CERTIFICATE}.new",
        f"SuccessExitStatus={GAP}",
        "Restart=no",
        "RemainAfterExit=yes",
        f"StandardError=append:{TRIAL_LOG}",
        "",
    ])


def archive_heading():
    """Returns the first line of the archiver's settings if the role has written them, or ""."""
    # Any other line may have a secret.
    first_line = read(ARCHIVE_SETTINGS).partition("\n")[0]
    return first_line if first_line.startswith("# Written by Ansible") else ""


def remove_spare_archive_files():
    for path in ARCHIVE_FILES:
        remove(path + ".new")
        remove(path + ".old")


def has_data(data_dir):
    """Returns whether a directory has any file of a member, even if the rest is damaged."""
    patterns = ("identity", "identity.copy", "promised*", "log/*", "snapshot/*")
    return any(glob.glob(f"{data_dir}/{pattern}") for pattern in patterns)


def read_identity(data_dir):
    """Returns the cluster id and the member's name in a data directory, or None if it has none.

    The offsets are those in data/src/directory/identity.rs. The file is read directly, because the
    package may not be installed yet.
    """
    try:
        with open(data_dir + "/identity", "rb") as file:
            content = file.read()
    except OSError:
        return None
    if not content.startswith(b"kvraftid") or len(content) < 54:
        return None
    name_len = int.from_bytes(content[52:54], "little")
    cluster_id = int.from_bytes(content[12:28], "little")
    name = content[54:54 + name_len].decode(errors="replace")
    return dict(cluster_id=f"{cluster_id:032x}", name=name)


def service_group_id():
    try:
        return grp.getgrnam("kvnode").gr_gid
    except KeyError:
        return None


def split_address(address):
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


def resolve(host):
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):
        return []
    return sorted({address[0] for *_, address in found})


def read(path):
    try:
        with open(path, encoding="utf-8", errors="replace") as file:
            return file.read()
    except FileNotFoundError:
        return ""


def read_environment(path):
    """Returns the variables in a file of settings that the role has written for systemd."""
    pairs = re.findall(r'(?m)^(\w+)="(.+)"$', read(path))
    return {name: re.sub(r"\\(.)", r"\1", value) for name, value in pairs}


def checksum(path):
    if not os.path.isfile(path):
        return None
    with open(path, "rb") as file:
        return hashlib.sha256(file.read()).hexdigest()


def replace(new, path):
    """Renames a file after syncing it, so that a power cut cannot leave an empty one."""
    with open(new, "rb") as file:
        os.fsync(file.fileno())
    os.rename(new, path)


def write(path, text):
    # The unit of the archiver may have got secrets from `systemctl edit`.
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
        file.write(text)


def touch(path):
    open(path, "a").close()


def remove(path):
    if os.path.exists(path):
        os.remove(path)


def main():
    module = AnsibleModule(
        argument_spec=dict(
            step=dict(type="str", required=True),
            name=dict(type="str", required=True),
            endpoints=dict(type="list", elements="str", required=True),
            timeout_seconds=dict(type="int", default=300),
            package=dict(type="path"),
            peer_address=dict(type="str"),
            has_cluster=dict(type="bool"),
            settings=dict(type="str"),
            is_changed=dict(type="bool"),
            labels=dict(type="list", elements="str"),
        ),
        supports_check_mode=True,  # where the role only runs `inspect` and `check_settings`
    )
    # The programs must see neither the variables nor the settings of whoever has logged in.
    for variable in list(os.environ):
        if variable.startswith(("KVCLI_", "KVNODE_", "KVARCHIVE_", "AWS_", "AZURE_", "GOOGLE_")):
            del os.environ[variable]
    os.environ["KVCLI_CONFIG"] = "/dev/null"
    os.environ["LC_ALL"] = "C"
    os.environ["PATH"] = os.environ.get("PATH", "") + ":/usr/sbin:/usr/bin:/sbin:/bin"
    try:
        result = getattr(Node(module), module.params["step"])()
    except Trouble as trouble:
        module.fail_json(msg=trouble.args[0], advice=list(trouble.args[1:]))
    module.exit_json(**result)


if __name__ == "__main__":
    main()
