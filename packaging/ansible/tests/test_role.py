"""Unit tests of the role's decisions, which need no host. KVNODE is the path of the program."""

import copy
import datetime
import importlib.util
import os
import pathlib
import re
import subprocess
import tarfile
import tempfile
import unittest
from unittest import mock

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

ROLE = pathlib.Path(__file__).parent.parent / "roles/kvraft"
SOURCES = ROLE / "../../../.."
PAGE = (SOURCES / "docs/operate/ansible.md").read_text()


def load(path):
    spec = importlib.util.spec_from_file_location("tested", ROLE / path)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


plan = load("action_plugins/kvraft_plan.py")
node = load("library/kvraft_node.py")
files = load("filter_plugins/kvraft_files.py")

HOSTS = {"db1": "10.0.0.1", "db2": "10.0.0.2", "db3": "10.0.0.3"}
NOW = 1_000_000_000
YEAR = 365 * plan.DAY_SECONDS
RECIPIENT = "age16jglef8nhkkrg3yrskp56nnu5q9gtuhq4pn3ykv3kydcqczhgvjqhcx6ck"


class Plan(unittest.TestCase):
    """Each test begins with a healthy cluster that matches its inventory, and is led by db1."""

    def setUp(self):
        self.wanted = {}
        self.found = {}
        self.certs = dict(
            path="/certs", authorities=["CN=ours"], has_ca_key=True, has_kvnode=True,
            signer="CN=ours",
            is_founded=True, is_admin_pending=False, issued={"client-admin": issued([])},
        )
        members = [
            dict(name=host, peer_addr=f"{host}:7217", reason=None, voter=True,
                 role="leader" if host == "db1" else "follower")
            for host in HOSTS
        ]
        for host, ip in HOSTS.items():
            package = dict(path="/p.deb", format="deb", architecture="x86_64")
            package["files"] = {"kvnode": "1"}
            self.wanted[host] = dict(
                name=host, address=host, listen="", client_port=7117, peer_port=7217, settings={},
                host_settings={}, certificate_hosts=[], package=package, variables=[],
                renew_days=60, timeout_seconds=300, archive_hosts=[], archive_target="",
                archive_recipient="", archive_keep="", archive_environment={},
                login=dict(connection="ssh", host=host, port="", user="", key="", options=""),
            )
            self.certs["issued"][f"node-{host}"] = issued([host])
            self.found[host] = dict(
                architecture="x86_64", addresses=["127.0.0.1", ip], files={"kvnode": "1"},
                resolved={name: ["127.0.1.1" if name == host else HOSTS[name]] for name in HOSTS},
                dpkg_status="installed", has_user=True, is_enabled=True, is_running=True,
                is_serving=True, is_restart_pending=False, has_data=True, other_nodes=[],
                identity=dict(cluster_id="a1", name=host), members=copy.deepcopy(members),
                certificate=dict(issued([host]), has_right_mode=True), settings=None,
                archiver=dict(heading=None, is_current=False, is_running=False), host_name=host,
                logrotate=dict(is_installed=True, text="", other_logs=[]),
            )
        for host, facts in self.found.items():
            text = plan.node_settings(host, self.wanted, self.found)
            facts["settings"] = installed_settings(text)

    def make_plan(self, may_found=False):
        plan.check_inventory(self.wanted)
        return plan.make_plan(self.wanted, self.found, self.certs, may_found, NOW)

    def expect_problem(self, words, may_found=False):
        with self.assertRaises(plan.Problems) as caught:
            self.make_plan(may_found)
        problems = "\n".join(caught.exception.args)
        self.assertIn(words, problems)
        return problems

    def wipe(self, *hosts):
        for host in hosts:
            self.found[host].update(
                has_data=False, identity=None, is_running=False, is_serving=False, members=[],
            )

    def test_the_file_for_chaos_reaches_each_host_as_ansible_does(self):
        self.wanted["db2"]["login"].update(port=2222, user="root", key="/k", options="-J 'a b'")
        self.wanted["db3"]["login"].update(connection="local")
        lines = self.make_plan()["chaos_file"].splitlines()
        self.assertIn('client = "db1:7117"', lines)
        self.assertEqual([line for line in lines if line.startswith("run = ")], [
            'run = ["ssh", "--", "db1", "sudo"]',
            'run = ["ssh", "-J", "a b", "-p", "2222", "-l", "root", "-i", "/k", "--", "db2"]',
            'run = ["sudo"]',
        ])

    def test_a_cluster_that_matches_its_inventory_needs_no_change(self):
        for may_found in (False, True):
            self.assertFalse(self.make_plan(may_found)["has_changes"])

    def test_founding_needs_the_variable(self):
        self.wipe(*HOSTS)
        self.certs["is_founded"] = False
        self.assertEqual(self.make_plan()["founder"], "")
        self.assertEqual(self.make_plan(may_found=True)["founder"], "db1")

    def test_nothing_is_founded_while_one_host_has_data(self):
        self.wipe("db1", "db2")
        self.certs["is_founded"] = False
        made = self.make_plan(may_found=True)
        self.assertEqual(made["founder"], "")
        self.assertFalse(made["needs_admin"])

    def test_a_cluster_that_has_lost_all_disks_is_not_founded_again(self):
        self.wipe(*HOSTS)
        self.expect_problem("a cluster was founded before", may_found=True)

    def test_nothing_is_founded_while_a_host_is_unreachable(self):
        self.wipe(*HOSTS)
        self.certs["is_founded"] = False
        self.found["db3"] = dict(unreachable=True, msg="No route to host")
        self.expect_problem("db3 cannot be inspected: No route to host", may_found=True)
        self.found["db3"] = dict(failed=True, msg="Missing sudo password")
        self.expect_problem("db3 cannot be inspected: Missing sudo password", may_found=True)

    def test_no_second_ca_is_made_for_hosts_that_were_set_up_before(self):
        self.wipe(*HOSTS)
        self.certs.update(authorities=[], issued={}, is_founded=False)
        self.expect_problem("there is no /certs/ca.crt", may_found=True)

    def test_an_interrupted_founding_still_gets_its_admin(self):
        self.certs["is_admin_pending"] = True
        self.assertTrue(self.make_plan()["needs_admin"])

    def test_an_unhealthy_node_restarts_first_and_the_leader_last(self):
        for want in self.wanted.values():
            want["settings"] = {"log": "debug"}
        self.assertEqual(self.make_plan()["turns"], ["db2", "db3", "db1"])
        self.found["db3"]["members"][2]["reason"] = "knows no leader"
        self.assertEqual(self.make_plan()["turns"], ["db3", "db2", "db1"])
        self.found["db1"]["is_restart_pending"] = True
        self.assertEqual(self.make_plan()["turns"], ["db3", "db1", "db2"])

    def test_two_voters_need_no_restart_after_a_removal_and_get_none(self):
        del self.wanted["db3"], self.found["db3"]
        for facts in self.found.values():
            facts["members"].pop()
        self.assertEqual(self.make_plan()["turns"], [])
        self.wanted["db1"]["settings"] = {"log": "debug"}
        self.expect_problem("Add a third voter")

    def test_no_removal_is_advised_without_a_majority(self):
        for host in ("db2", "db3"):
            self.found[host] = dict(unreachable=True, msg="No route to host")
        self.expect_problem("A majority is lost")

    def test_the_addresses_of_a_node_that_was_set_up_by_hand_are_kept(self):
        for text, lost in (
            ('listen-client = "db2:7000"', "db2:7000"),
            ('cluster = "db1=db1:7217,db2=10.0.0.2:7217"', "10.0.0.2:7217"),
        ):
            self.found["db2"]["settings"] = installed_settings(text)
            self.expect_problem(f"has the address {lost}.")
        text = 'listen-client = "db2:7117"\ncluster = "db1=db1:7000,db2=db2:7217"'
        self.found["db2"]["settings"] = installed_settings(text)
        self.assertEqual(self.make_plan()["turns"], ["db2"])

    def test_each_kind_of_difference_restarts_only_its_own_node(self):
        for change in (
            lambda facts: facts["files"].update(kvnode="0"),
            lambda facts: facts.update(dpkg_status="half-configured"),
            lambda facts: facts.update(has_user=False),
            lambda facts: facts["settings"].update(checksum="0"),
            lambda facts: facts["certificate"].update(checksum="0"),
            lambda facts: facts["certificate"].update(has_right_mode=False),
            lambda facts: facts.update(is_restart_pending=True),
        ):
            self.setUp()
            change(self.found["db2"])
            self.assertEqual(self.make_plan()["turns"], ["db2"])

    def test_a_stopped_node_is_started_without_a_turn(self):
        self.found["db2"].update(is_running=False, is_serving=False)
        made = self.make_plan()
        self.assertEqual(made["turns"], [])
        self.assertEqual(made["summary"], ["db2: start the node."])

    def test_mistakes_in_the_inventory_are_named_with_their_fix(self):
        for mistake, words in (
            (dict(variables=["kvraft_setings"]), "Did you mean kvraft_settings?"),
            (dict(package=dict(error="cannot read it")), "cannot read it"),
            (dict(name="admin"), "cannot be called 'admin'"),
            (dict(name="10.0.0.3"), "Set kvraft_name"),
            (dict(name="a; reboot"), "Set kvraft_name"),
            (dict(name="db1"), "db1 and db3 have the same kvraft_name"),
            (dict(address="DB1"), "db1 and db3 have the same kvraft_address"),
            (dict(address="db3:7117"), "Leave out any port"),
            (dict(address="10.0.0.333"), "neither a host name nor an IP address"),
            (dict(certificate_hosts="lb"), "must be a list"),
            (dict(listen="db3"), "must be an IP address"),
            (dict(listen="10.0.0.2"), "db3 does not have the address 10.0.0.2"),
            (dict(peer_port="72l7"), "kvraft_peer_port must be a number"),
            (dict(renew_days=365), "kvraft_renew_days must be a number from 0 to 300"),
            (dict(timeout_seconds="5m"), "kvraft_timeout_seconds must be a number"),
            (dict(settings=["log"]), "must be a mapping"),
            (dict(settings={"tls": "x"}), "remove tls from kvraft_settings"),
        ):
            with self.subTest(words):
                self.setUp()
                self.wanted["db3"].update(mistake)
                self.expect_problem(words)

    def test_a_host_that_does_not_fit_the_inventory_stops_the_run(self):
        for facts, words in (
            (dict(addresses=["10.0.0.2", "127.0.0.1"]), "db2 and db3 are the same machine"),
            (dict(other_nodes=["n3"]), "db3 has the node n3"),
            (dict(has_data=False), "db3 runs, but /var/lib/kvnode/db3 has no data"),
            (dict(architecture="aarch64"), "db3 is aarch64, but /p.deb is for x86_64"),
            (dict(dpkg_status=None), "db3 has no dpkg"),
            (dict(identity=dict(cluster_id="b2")), "db1 and db2 to a1; db3 to b2"),
            (dict(certificate=None), "runs without a certificate"),
            (dict(certificate=dict(issuer="CN=theirs")), "from another CA"),
            (dict(settings=installed_settings('log = "debug"')), "by hand, and sets log."),
        ):
            with self.subTest(words):
                self.setUp()
                self.found["db3"].update(facts)
                self.expect_problem(words)

    def test_a_setting_is_removed_only_if_the_role_has_written_it(self):
        text = plan.node_settings("db2", self.wanted, self.found)
        self.found["db2"]["settings"] = installed_settings(text + 'log = "debug"\n')
        self.expect_problem("db2.toml was edited by hand, and sets log.")

        self.wanted["db2"]["settings"] = {"log": "debug"}
        text = self.make_plan()["nodes"]["db2"]["settings"]
        self.found["db2"]["settings"] = installed_settings(text)
        self.wanted["db2"]["settings"] = {}
        self.assertEqual(self.make_plan()["turns"], ["db2"])

    def test_the_settings_of_a_host_are_merged_into_those_of_the_group(self):
        self.wanted["db3"]["settings"] = {"max-data-bytes": "1GiB", "avoid-leading": False}
        self.wanted["db3"]["host_settings"] = {"avoid-leading": True}
        text = self.make_plan()["nodes"]["db3"]["settings"]
        self.assertIn('avoid-leading = true\nmax-data-bytes = "1GiB"\n', text)

    def test_a_member_that_the_inventory_lacks_stops_the_run(self):
        del self.wanted["db3"], self.found["db3"]
        self.expect_problem("The member db3 at db3:7217 is not in the inventory")

    def test_an_address_must_lead_to_its_host_from_every_other(self):
        for resolved, words in (
            ([], "db1 cannot resolve db3"),
            (["::1", "127.0.0.1"], "On db1, db3 is the loopback address"),
            (["10.0.0.2"], "On db1, db3 is 10.0.0.2, but db3 does not have that address"),
        ):
            self.found["db1"]["resolved"]["db3"] = resolved
            self.expect_problem(words)
        self.wanted["db3"]["listen"] = "0.0.0.0"  # as behind NAT
        self.make_plan()

    def test_a_node_listens_on_its_ip_address_or_with_a_name_on_all(self):
        for address, resolved, listen in (
            ("db1", "10.0.0.1", "0.0.0.0:7217"),
            ("db1", "fd00::1", "[::]:7217"),
            ("10.0.0.1", "10.0.0.1", "10.0.0.1:7217"),
            ("fd00::1", "fd00::1", "[fd00::1]:7217"),
        ):
            self.wanted["db1"]["address"] = address
            for facts in self.found.values():
                facts["resolved"][address] = [resolved]
            text = plan.node_settings("db1", self.wanted, self.found)
            self.assertIn(f'listen-peer = "{listen}"\n', text)

    def test_a_certificate_is_issued_again_with_all_its_hosts(self):
        for change in (dict(until_seconds=NOW + YEAR // 12), dict(has_current_cas=False)):
            self.certs["issued"]["node-db2"] = dict(issued(["db2", "lb"]), **change)
            made = self.make_plan()
            self.assertEqual(made["certs_commands"], [["node", "db2", "db2", "lb"]])
            self.assertEqual(made["turns"], ["db2"])

    def test_the_key_of_the_ca_is_needed_only_to_issue_a_certificate(self):
        self.certs["has_ca_key"] = False
        self.make_plan()
        self.wanted["db2"]["certificate_hosts"] = ["lb"]
        self.expect_problem("db2 must be issued, which needs /certs/ca.key")

    def test_a_revoked_certificate_is_neither_renewed_nor_installed(self):
        self.certs["issued"]["node-db2"].update(is_revoked=True, has_current_cas=False)
        self.expect_problem("node-db2.pem is revoked")

    def add_archiver(self):
        """Gives db2 an archiver that matches the inventory."""
        for host, want in self.wanted.items():
            want.update(archive_hosts=["db2"], archive_target="s3://b", archive_recipient="age1x",
                        archive_environment={"AWS_SECRET_ACCESS_KEY": "hush"})
            for checksums in (want["package"]["files"], self.found[host]["files"]):
                checksums["/usr/bin/kvarchive"] = "1"
        self.certs["issued"]["client-kvarchive"] = issued([])
        self.found["db2"]["archiver"] = dict(
            heading=plan.ARCHIVE_HEADER, is_current=True, is_running=True,
            checksum=plan.checksum_of(plan.archive_settings("db2", self.wanted)),
            certificate=dict(issued([]), has_right_mode=True),
        )

    def test_each_kind_of_difference_restarts_an_archiver_but_no_node(self):
        self.add_archiver()
        self.assertFalse(self.make_plan()["has_changes"])
        for change in (
            lambda: self.wanted["db2"].update(archive_keep="7d"),
            lambda: self.wanted["db2"]["archive_environment"].update(AWS_REGION="hush"),
            lambda: self.found["db2"]["archiver"].update(is_current=False),
            lambda: self.found["db2"]["archiver"].update(certificate=None),
            lambda: self.certs["issued"]["client-kvarchive"].update(until_seconds=NOW),
        ):
            self.add_archiver()
            change()
            made = self.make_plan()
            self.assertEqual(made["archivers"], {"db2": "start"})
            self.assertEqual(made["turns"], [])
            self.assertNotIn("hush", str(made))
        self.assertEqual(made["certs_commands"], [["client", "kvarchive"]])

    def test_an_archiver_is_replaced_or_removed_only_if_the_role_has_set_it_up(self):
        self.add_archiver()
        self.found["db1"]["archiver"]["heading"] = plan.ARCHIVE_HEADER
        self.found["db3"]["archiver"]["heading"] = ""
        self.assertEqual(self.make_plan()["archivers"], {"db1": "remove", "db2": "keep"})
        self.found["db2"]["archiver"]["heading"] = ""
        self.expect_problem("archive.env was written by hand")

    def test_mistakes_in_the_variables_of_an_archiver_are_named_without_its_secrets(self):
        for mistake, words in (
            (dict(archive_hosts="db2"), "must be a list"),
            (dict(archive_hosts=["db9"]), "must be a list of hosts of the cluster"),
            (dict(archive_hosts=[]), "No host would run an archiver"),
            (dict(archive_target=""), "set kvraft_archive_target"),
            (dict(archive_recipient=""), "set kvraft_archive_recipient"),
            (dict(archive_recipient="AGE-SECRET-KEY-hush"), "set kvraft_archive_recipient"),
            (dict(archive_environment="A=hush"), "must be a mapping"),
            (dict(archive_environment={"A=hush": None}), "not the name of a variable"),
            (dict(archive_environment={"A": ""}), "A in kvraft_archive_environment is empty"),
            (dict(archive_environment={"A": "hush\nB=1"}), "several lines"),
            (dict(archive_environment={"KVARCHIVE_TLS": "x"}), "remove KVARCHIVE_TLS"),
            (dict(archive_environment={"AWS_SECRET_ACESS_KEY": "hush"}), "AWS_SECRET_ACCESS_KEY?"),
            (dict(package=dict(path="/old.deb", files={})), "/old.deb is too old"),
        ):
            with self.subTest(words):
                self.setUp()
                self.add_archiver()
                self.wanted["db2"].update(mistake)
                self.assertNotIn("hush", self.expect_problem(words))

    def test_the_settings_of_an_archiver_are_quoted_for_systemd(self):
        self.add_archiver()
        environment = {"A": 'a"\\$b', "KVARCHIVE_UNENCRYPTED": True}
        self.wanted["db2"].update(archive_recipient="", archive_environment=environment)
        self.make_plan()
        text = plan.archive_settings("db2", self.wanted)
        self.assertTrue(text.endswith('A="a\\"\\\\\\$b"\nKVARCHIVE_UNENCRYPTED="true"\n'), text)
        self.assertNotIn("RECIPIENT", text)
        with mock.patch.object(node, "read", return_value=text):
            self.assertEqual(node.read_environment("archive.env")["A"], environment["A"])

    def move_archiver(self, *hosts):
        for want in self.wanted.values():
            want["archive_hosts"] = list(hosts)

    def test_a_host_without_a_running_archiver_has_its_turn_first(self):
        self.add_archiver()
        self.move_archiver("db2", "db3")
        self.wanted["db2"]["archive_keep"] = "7d"
        self.assertEqual(list(self.make_plan()["archivers"]), ["db3", "db2"])

    def test_an_archiver_moves_off_a_host_that_is_down_and_no_node_is_touched(self):
        self.add_archiver()
        self.found["db2"] = dict(unreachable=True, msg="No route to host")
        self.expect_problem("To move the archiver of db2")
        self.move_archiver("db3")
        self.wanted["db1"].update(settings={"log": "debug"}, certificate_hosts=["lb"])
        made = self.make_plan(may_found=True)
        self.assertEqual(made["summary"], ["db3: update and start the archiver."])
        self.assertEqual((made["nodes"], made["turns"], made["certs_commands"]), ({}, [], []))
        self.assertIn("db2 cannot be inspected: No route to host", made["outage"])

    def test_no_archiver_is_removed_while_its_successor_may_be_down(self):
        self.add_archiver()
        self.move_archiver("db1", "db3")
        self.found["db3"] = dict(unreachable=True, msg="No route to host")
        self.assertEqual(self.make_plan()["archivers"], {"db1": "start"})

    def test_a_mistyped_host_moves_no_archiver(self):
        self.add_archiver()
        self.move_archiver("db1")
        self.wanted["bd3"] = dict(self.wanted.pop("db3"), name="bd3", address="bd3")
        self.found["bd3"] = dict(self.found.pop("db3"), unreachable=True, msg="unknown host")
        self.assertIn("is not in the inventory", self.expect_problem("bd3 cannot be inspected"))

    def test_the_targets_in_use_are_named_as_the_cluster_shows_them(self):
        self.add_archiver()
        for target, label in (("s3://b/p/", "s3://b/p"), ("/var/a/", "db2:/var/a")):
            self.wanted["db2"]["archive_target"] = target
            self.assertEqual(self.make_plan()["archive_labels"], [label])

    def trust_both_cas(self, *installed):
        self.certs.update(authorities=["CN=ours", "CN=new"], signer="CN=new")
        for certificate in installed:
            certificate["trusted"] = ["CN=ours", "CN=new"]

    def test_a_new_ca_issues_all_certificates_once_all_nodes_and_archivers_trust_it(self):
        self.add_archiver()
        self.trust_both_cas(self.found["db1"]["certificate"], self.found["db2"]["certificate"])
        self.expect_problem("The node on db3 does not trust the new CA yet")
        self.trust_both_cas(self.found["db3"]["certificate"])
        self.expect_problem("The archiver on db2 does not trust the new CA yet")
        self.trust_both_cas(self.found["db2"]["archiver"]["certificate"])
        owners = [command[1] for command in self.make_plan()["certs_commands"]]
        self.assertEqual(owners, ["db1", "db2", "db3", "admin", "kvarchive"])

    def test_the_old_ca_is_dropped_only_when_no_node_or_archiver_has_its_certificate(self):
        self.add_archiver()
        nodes = [facts["certificate"] for facts in self.found.values()]
        installed = [*nodes, self.found["db2"]["archiver"]["certificate"]]
        self.trust_both_cas(*installed)
        self.certs["authorities"] = ["CN=new"]
        self.expect_problem("the old one must stay in ca.crt")
        for certificate in nodes:
            certificate["issuer"] = "CN=new"
        self.expect_problem("The archiver on db2 still has a certificate of the old CA")
        installed[-1]["issuer"] = "CN=new"
        self.make_plan()

    def test_an_audit_log_is_rotated_as_by_the_packaged_rule_unless_somebody_else_does_it(self):
        self.wanted["db1"]["settings"] = {"audit-log": "/var/lib/kvnode/audit.log"}
        rule = self.make_plan()["nodes"]["db1"]["rotation"]
        packaged = (SOURCES / "packaging/kvnode.logrotate").read_text()
        self.assertEqual(*(re.sub(r'#.*\n|"', "", text) for text in (rule, packaged)))
        for present, rotation, is_changed in (
            (dict(text=rule), rule, False),
            (dict(text=rule.partition("\n")[2]), None, False),
            (dict(text="", other_logs=["/var/lib/kvnode/*.log"]), "", False),
            (dict(text=rule), "", True),
        ):
            self.found["db1"]["logrotate"].update(present)
            made = self.make_plan()["nodes"]["db1"]
            self.assertEqual((made["rotation"], made["changes_rotation"]), (rotation, is_changed))

    def test_a_host_with_an_audit_log_but_no_logrotate_gets_a_warning(self):
        self.wanted["db1"]["settings"] = {"audit-log": "/var/lib/kvnode/audit.log"}
        for facts in self.found.values():
            facts["logrotate"]["is_installed"] = False
        self.assertIn("Warning: db1 does not rotate", self.make_plan()["summary"][-1])

    def refusals(self):
        """Returns what the real programs say about the settings in the inventory."""
        with mock.patch.dict(os.environ, PATH=os.path.dirname(os.environ["KVNODE"])):
            return "\n".join(plan.refused_settings(self.make_plan(), self.wanted))

    def test_a_misspelt_setting_or_value_is_found_before_any_host_is_changed(self):
        for mistake, words in (
            (dict(settings={"max-data-byte": "1GiB"}), "did you mean max-data-bytes?"),
            (dict(host_settings={"max-data-bytes": "1GiBB"}), "1GiBB"),
            (dict(settings={"max data": 1}), "kvraft_settings"),
            (dict(settings={"log": None}), "kvraft_settings"),
            (dict(archive_keep="7x"), "7x"),
            (dict(archive_recipient=RECIPIENT[:-1]), "--recipient"),
            (dict(archive_environment={"KVARCHIVE_INTERVL": "hush"}), "KVARCHIVE_INTERVAL?"),
            (dict(archive_environment={"KVARCHVE_INTERVAL": "hush"}), "KVARCHIVE_INTERVAL?"),
            (dict(archive_environment={"KVARCHIVE_LISTEN_METRICS": "7417"}), "--listen-metrics"),
        ):
            with self.subTest(words):
                self.setUp()
                self.add_archiver()
                self.wanted["db2"].update(archive_recipient=RECIPIENT)
                self.assertEqual(self.refusals(), "")
                self.wanted["db2"].update(mistake)
                self.assertIn(words, self.refusals())
                self.assertNotIn("hush", self.refusals())

    def test_the_programs_accept_the_examples_in_the_table_of_variables(self):
        examples = re.findall(r"\n\| `kvraft_(\w+)` \|.* such as `([\w-]+): ([^`]+)`", PAGE)
        self.assertEqual(len(examples), 2)
        self.add_archiver()
        self.wanted["db2"]["archive_recipient"] = ""
        for variable, name, value in examples:
            self.wanted["db2"][variable] = {name: value}
        self.assertEqual(self.refusals(), "")
        self.assertIn('advertise-http = "db2:7317"', self.make_plan()["nodes"]["db2"]["settings"])

    def test_only_a_wildcard_address_for_http_is_announced_under_the_address_of_the_node(self):
        for settings, announced in (
            ({"listen-http": "[::]:7000"}, ["db1:7000"]),
            ({"listen-http": "0.0.0.0:7000", "advertise-http": "lb:443"}, ["lb:443"]),
            ({"listen-http": "127.0.0.1:7000"}, []),
        ):
            self.wanted["db1"]["settings"] = settings
            text = plan.node_settings("db1", self.wanted, self.found)
            self.assertEqual(re.findall('advertise-http = "(.*)"', text), announced)

    def test_a_scenario_names_each_section_of_the_page_that_has_commands(self):
        paths = [*SOURCES.glob("tests/soak/ansible/*.rs"), SOURCES / "tests/soak/ansible.rs"]
        scenarios = "".join(path.read_text() for path in paths)
        for section in re.split(r"\n##+ ", PAGE)[1:]:
            heading = section.partition("\n")[0]
            self.assertTrue("```" not in section or f'"{heading}"' in scenarios, heading)

    def test_the_plan_knows_exactly_the_variables_of_the_role(self):
        lines = (ROLE / "defaults/main.yml").read_text().splitlines()
        defaults = [line.partition(":")[0] for line in lines if line.startswith("kvraft_")]
        self.assertEqual(sorted(defaults), plan.VARIABLES)
        for variable in defaults:
            self.assertRegex(PAGE, rf"\n\| [^|]*`{variable}`")


def installed_settings(text):
    """Returns what the step `inspect` reports for a settings file with this text."""
    first_line, _, rest = text.partition("\n")
    values = dict(line.replace('"', "").split(" = ") for line in text.splitlines() if " = " in line)
    return dict(checksum=plan.checksum_of(text), first_line=first_line, names=list(values),
                rest_checksum=plan.checksum_of(rest), addresses=values)


def issued(hosts):
    return dict(issuer="CN=ours", hosts=hosts, until_seconds=NOW + YEAR, checksum="1",
                is_revoked=False, has_current_cas=True, trusted=["CN=ours"])


class Stopping(unittest.TestCase):
    def obstacle(self, members, verdict="degraded"):
        """Asks about the first member. V is a voter and L a learner, in lower case if unhealthy."""
        nodes = [
            dict(name=f"n{number}", voter=kind in "Vv", reason=None if kind.isupper() else "sick")
            for number, kind in enumerate(members)
        ]
        nodes.append(dict(name=None, voter=None, reason="an endpoint that is no member"))
        return node.obstacle_to_stopping("n0", dict(verdict=verdict, nodes=nodes))

    def test_a_node_may_stop_while_all_others_are_healthy(self):
        for members in ("VVV", "vVV", "LV", "VVVV", "VVVVV"):
            self.assertIsNone(self.obstacle(members), members)

    def test_a_node_that_the_majority_needs_does_not_stop(self):
        for members in ("V", "VV", "VVL", "VVv", "vVv", "vVVv", "vVVvv", "vVvLL"):
            self.assertIn("the majority needs it", self.obstacle(members) or "", members)

    def test_only_an_unhealthy_node_may_stop_beside_another_unhealthy_one(self):
        self.assertIn("n4: sick", self.obstacle("VVVVv") or "")
        self.assertIsNone(self.obstacle("vVVVv"))

    def test_no_node_stops_while_the_state_of_the_cluster_is_in_doubt(self):
        for verdict in ("partial", "no-quorum", "forming", "two-clusters", "unknown"):
            self.assertIn(verdict, self.obstacle("VVV", verdict) or "")

    def test_a_node_that_has_started_since_the_plan_is_not_restarted_out_of_turn(self):
        started = node.Node(mock.Mock(params=dict(name="n1")))
        started._check = mock.Mock()
        started._is_serving = lambda: True
        started._property = lambda name: "active"
        with self.assertRaisesRegex(node.Trouble, "has started meanwhile"):
            started.start()
        started.module.run_command.assert_not_called()


class Archiver(unittest.TestCase):
    """Each test begins with a running archiver that has got new files. systemd is a mock."""

    def setUp(self):
        self.dir = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        paths = (f"{self.dir}/archive.pem", f"{self.dir}/archive.env")
        for path in paths:
            pathlib.Path(path).write_text("old")
            pathlib.Path(path + ".new").write_text("new")
        self.enterContext(mock.patch.multiple(
            node, ARCHIVE_FILES=paths, ARCHIVE_CERTIFICATE=paths[0], ARCHIVE_SETTINGS=paths[1],
            TRIAL_FILE=f"{self.dir}/unit", TRIAL_LOG=f"{self.dir}/log", SETTLE_SECONDS=0,
            has_ansible_left=lambda: False,
        ))
        self.host = node.Node(mock.Mock(params=dict(name="n1", timeout_seconds=0)))
        self.host._try = self.run_command
        self.properties = dict(SubState="exited", UnitFileState="enabled")
        self.pids = dict(old=1, new=2)
        self.starts = []

    def run_command(self, *command):
        settings = node.read(node.ARCHIVE_SETTINGS)
        if command[1] in ("start", "restart") and command[2] == "kvarchive":
            self.starts.append(settings)
        if command[1] != "show":
            return 0, "", ""
        return 0, str(dict(self.properties, MainPID=self.pids.get(settings, 0))[command[4]]), ""

    def expect_files(self, text):
        present = {path.name: path.read_text() for path in self.dir.iterdir()}
        self.assertEqual(present, {"archive.pem": text, "archive.env": text} if text else {})

    def test_new_files_that_have_written_replace_the_old_ones(self):
        self.host.start_archiver()
        self.expect_files("new")
        self.assertEqual(self.starts, ["new"])

    def test_an_archiver_keeps_running_if_its_new_files_fail_or_do_not_finish_their_trial(self):
        for state in ("failed", "running", "dead"):
            self.setUp()
            self.properties["SubState"] = state
            with self.assertRaisesRegex(node.Trouble, "does not work with the new files"):
                self.host.start_archiver()
            self.expect_files("old")
            self.assertEqual(self.starts, [])

    def test_an_archiver_that_stops_with_its_new_files_gets_the_old_ones_back(self):
        self.pids["new"] = 0
        with self.assertRaisesRegex(node.Trouble, "it has stopped"):
            self.host.start_archiver()
        self.expect_files("old")
        self.assertEqual(self.starts, ["new", "old"])

    def test_without_the_command_save_the_old_files_come_back_unless_the_archive_is_current(self):
        self.host._try = lambda *words: (2, "", "") if "save" in words else self.run_command(*words)
        self.host._obstacle_to_archiving = lambda environment: "the archive is old"
        self.properties["ActiveState"] = "active"
        with self.assertRaisesRegex(node.Trouble, "the archive is old"):
            self.host.start_archiver()
        self.expect_files("old")
        self.assertEqual(self.starts, ["new", "old"])

    def test_a_first_archiver_that_stops_leaves_nothing_behind(self):
        for path in node.ARCHIVE_FILES:
            os.remove(path)
        self.properties["UnitFileState"] = "disabled"
        self.pids["new"] = 0
        with self.assertRaisesRegex(node.Trouble, "it has stopped"):
            self.host.start_archiver()
        self.expect_files(None)
        self.assertEqual(self.starts, ["new"])

    def test_the_user_of_the_archivers_is_an_admin_only_below_level_7(self):
        for roles, level, lacks_role, has_needless_admin in (
            ([], 6, True, False),
            (["admin"], 6, False, False),
            (["admin"], 7, True, True),
            (["admin", "backup"], 7, False, True),
            (["backup"], 7, False, False),
        ):
            user = dict(roles=[dict(role=role, prefix="") for role in roles])
            rights = node.archiver_rights(user, level)
            self.assertEqual(rights["lacks_role"], lacks_role)
            self.assertEqual(rights["has_needless_admin"], has_needless_admin)


class Files(unittest.TestCase):
    def setUp(self):
        self.dir = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    def kvnode(self, args):
        command = [os.environ["KVNODE"], *args.split()]
        return subprocess.run(command, cwd=self.dir, check=True, capture_output=True, text=True)

    def test_a_revocation_list_marks_its_certificate_and_outdates_all_files(self):
        self.kvnode("certs init --cluster n1=db1:7217,n2=10.0.0.2:7217")
        before = files.read_certs("certs", self.dir)["issued"]
        self.assertIn("10.0.0.2", before["node-n2"]["hosts"])
        self.assertTrue(before["node-n2"]["has_current_cas"])

        self.revoke("node-n1")
        after = files.read_certs("certs", self.dir)
        revoked = [name for name, file in after["issued"].items() if file["is_revoked"]]
        self.assertEqual(revoked, ["node-n1"])
        self.assertFalse(after["issued"]["node-n2"]["has_current_cas"])
        self.assertNotIn("PRIVATE", str(after))

    def test_the_ca_that_signs_is_the_one_whose_key_is_in_the_directory(self):
        self.kvnode("certs init")
        self.kvnode("certs init --certs-dir new")
        with open(self.dir / "certs/ca.crt", "a") as file:
            file.write((self.dir / "new/ca.crt").read_text())
        old, new = files.read_certs("certs", self.dir)["authorities"]
        self.assertEqual(files.read_certs("certs", self.dir)["signer"], old)
        (self.dir / "new/ca.key").rename(self.dir / "certs/ca.key")
        self.assertEqual(files.read_certs("certs", self.dir)["signer"], new)
        self.assertIsNone(files.read_certs("new", self.dir)["signer"])

    def test_a_ca_that_was_saved_on_windows_signs_and_is_current(self):
        for encoding in ("utf-8-sig", "utf-16"):
            self.kvnode(f"certs init --certs-dir {encoding}")
            for path in (self.dir / encoding).glob("ca.*"):
                path.write_bytes(path.read_text().replace("\n", "\r\n").encode(encoding))
            self.kvnode(f"certs init --certs-dir {encoding} --cluster n1=db1:7217")
            certs = files.read_certs(encoding, self.dir)
            self.assertEqual([certs["signer"]], certs["authorities"])
            self.assertTrue(certs["issued"]["node-n1"]["has_current_cas"])

    def revoke(self, name):
        certs = self.dir / "certs"
        key = serialization.load_pem_private_key((certs / "ca.key").read_bytes(), None)
        certificate = x509.load_pem_x509_certificate((certs / f"{name}.crt").read_bytes())
        time = datetime.datetime(2020, 1, 1)
        entry = x509.RevokedCertificateBuilder(certificate.serial_number, time).build()
        builder = x509.CertificateRevocationListBuilder(certificate.issuer, time, time)
        revocations = builder.add_revoked_certificate(entry).sign(key, hashes.SHA256())
        with open(certs / "ca.crt", "ab") as file:
            file.write(revocations.public_bytes(serialization.Encoding.PEM))

    def test_the_identity_of_a_data_directory_is_read_as_kvnode_writes_it(self):
        self.assertFalse(node.has_data(self.dir / "data"))
        self.kvnode("init --data-dir data --name n2 --cluster n1=a:1,n2=b:1")
        identity = node.read_identity(f"{self.dir}/data")
        self.assertEqual(identity["name"], "n2")
        self.assertIn("cluster " + identity["cluster_id"], self.kvnode("dump data").stdout)
        for path in self.dir.glob("data/identity*"):
            path.unlink()
        self.assertTrue(node.has_data(self.dir / "data"))

    def test_a_package_that_is_missing_cut_or_foreign_is_an_error(self):
        program = self.dir / "kvnode"
        program.write_bytes(bytes(18) + (183).to_bytes(2, "little") + os.urandom(100_000))
        for name, path in (("good", "kvraft/bin/kvnode"), ("foreign", "other/bin/other")):
            with tarfile.open(self.dir / f"{name}.tar.gz", "w:gz") as tar:
                tar.add(program, path)
        good = (self.dir / "good.tar.gz").read_bytes()
        header = b"!<arch>\n" + b"data.tar.gz".ljust(48) + str(len(good)).encode().ljust(12)
        (self.dir / "good.deb").write_bytes(header + good)
        (self.dir / "cut.deb").write_bytes(header + good[:50_000])
        (self.dir / "cut.tar.gz").write_bytes(good[:50_000])

        for name in ("good.tar.gz", "good.deb"):
            package = files.read_package(name, self.dir)
            self.assertEqual(package["architecture"], "aarch64")
            self.assertEqual(list(package["files"]), ["/usr/bin/kvnode"])
        for name in ("missing.deb", "cut.deb", "cut.tar.gz", "foreign.tar.gz"):
            self.assertIn(name, files.read_package(name, self.dir)["error"])


if __name__ == "__main__":
    unittest.main()
