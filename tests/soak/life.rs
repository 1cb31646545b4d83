//! Tests the commands of docs/operate in sequence on one cluster: install the last release,
//! upgrade, archive, replace a machine, renew certificates, and restore after losing all machines.
//! During most steps, `chaos` sends requests and checks the replies.

use std::path::Path;

use tests::page::blocks_under;
use tests::site::Site;
use tests::wait::{WAIT_MAX, wait_until};

const INSTALL: &str = include_str!("../../docs/operate/install.md");
const UPGRADE: &str = include_str!("../../docs/operate/upgrade.md");
const BACKUP: &str = include_str!("../../docs/operate/backup.md");
const MEMBERS: &str = include_str!("../../docs/operate/members.md");
const ACCESS: &str = include_str!("../../docs/operate/access.md");
const DEPLOYED: &str = include_str!("../../docs/testing/deployed.md");

const OLD: &str = "0.4.0";
/// The highest level of the version `OLD`.
const OLD_LEVEL: u16 = wire::LEVEL_0_4;
const NEW: &str = env!("CARGO_PKG_VERSION");

/// The environment variables for access to the archive's S3 bucket, which the admin machine serves.
const BUCKET: &str = "AWS_ACCESS_KEY_ID=archiver
AWS_SECRET_ACCESS_KEY=the-secret-of-the-archiver
AWS_REGION=eu-central-1
AWS_ENDPOINT_URL=http://10.0.0.9:9000";
const TARGET: &str = "s3://my-bucket/prod";

/// Runs all steps, from installing a cluster to restoring it. `packages` is the directory with the
/// `.deb` files of the last release and of this version. Returns true, or panics on a failure.
pub(crate) fn run(packages: &Path) -> bool {
    let mut site = Site::start(3);
    for version in [OLD, NEW] {
        let file = package(version);
        site.admin.copy_in(&packages.join(&file), &format!("/home/ops/{file}"));
    }
    println!("  install {OLD}");
    install(&site);
    step(&mut site, "pin the level, and upgrade", pin_and_upgrade);
    step(&mut site, "roll back", |site| change_version(site, OLD));
    step(&mut site, "upgrade again", |site| change_version(site, NEW));
    step(&mut site, "unpin", unpin);
    step(&mut site, "start the archive", start_the_archive);
    println!("  run chaos");
    run_chaos(&site);
    step(&mut site, "replace a machine", replace_a_machine);
    step(&mut site, "renew the certificates", renew_certificates);
    println!("  lose all machines, and restore a chosen second");
    lose_all_and_restore(&mut site);
    step(&mut site, "start the archive again", start_the_archiver);
    true
}

/// The simulated machine on which a command runs.
#[derive(Clone, Copy, PartialEq)]
enum Place {
    Admin,
    /// The machine of the node with this number, counted from 1.
    Node(usize),
}

/// Runs shell commands from a documentation page on the machine `place`, unless a comment such as
/// `# on n2` names another machine. Such a comment applies to its own line or, if it stands alone,
/// to the lines below it.
fn follow(site: &Site, mut place: Place, commands: &str) {
    let mut lines = Vec::new();
    for line in commands.lines() {
        let named = line.split_once("# on ").map(|(_, name)| match name.strip_prefix('n') {
            Some(number) => Place::Node(number.trim_end_matches(':').parse().expect("a node")),
            None => Place::Admin,
        });
        if line.starts_with('#') {
            place = named.unwrap_or(place);
        }
        lines.push((named.unwrap_or(place), line));
    }
    for group in lines.chunk_by(|one, other| one.0 == other.0) {
        let script = Vec::from_iter(group.iter().map(|(_, line)| *line)).join("\n");
        match group[0].0 {
            Place::Admin => site.run(&script),
            Place::Node(number) => site.hosts[number - 1].run(&format!("cd /srv; {script}")),
        };
    }
}

/// Copies `files`, separated by spaces, from the admin machine into `/srv` on the machine of node
/// `number`.
fn copy_to(site: &Site, number: usize, files: &str) {
    site.run(&format!("tar --create {files} | ssh db{number} sudo tar --extract --directory /srv"));
}

fn package(version: &str) -> String {
    format!("kvraft_{version}_amd64.deb")
}

/// Copies the Debian package of `version` to the machine of node `number`, and deletes other kvraft
/// packages in its `/srv`. Also configures `apt` there to work without a network or questions.
fn copy_package(site: &Site, number: usize, version: &str) {
    site.hosts[number - 1].run(
        "rm -rf /srv/kvraft_*.deb /var/lib/apt/lists/*
        echo 'APT::Get { Assume-Yes true; allow-downgrades true; };' > /etc/apt/apt.conf.d/99yes",
    );
    copy_to(site, number, &package(version));
}

fn install(site: &Site) {
    let [once, _, found, first_write] = blocks_under(INSTALL, "Set up the cluster")[..] else {
        panic!("four blocks")
    };
    let make_certificates = once.lines().last().expect("a command");
    site.run(&format!("sudo apt install ./{}; {make_certificates}", package(OLD)));
    for number in 1..=3 {
        set_up_machine(site, number, OLD);
    }
    follow(site, Place::Node(1), found);
    // The `chaos` that watches this cluster is that of the new package.
    site.run(&format!("sudo apt install ./{}; mkdir -p .config", package(NEW)));
    site.run(&first_write.replace("/etc/kvcli.toml", ".config/kvcli.toml"));
    expect_version(site, OLD);

    let mut file = "tls = 'client-admin.pem'\n".to_owned();
    for n in 1..=3 {
        file +=
            &format!("[[node]]\nname = 'n{n}'\nclient = '10.0.0.{n}'\nrun = 'ssh db{n} sudo'\n");
    }
    site.run(&format!("cat > certs/chaos.toml <<END\n{file}END"));
}

/// Installs the package of `version` on the fresh machine of node `number`, and starts that node
/// without data.
fn set_up_machine(site: &Site, number: usize, version: &str) {
    let [once, on_each, ..] = blocks_under(INSTALL, "Set up the cluster")[..] else {
        panic!("too few blocks")
    };
    copy_package(site, number, version);
    copy_to(site, number, &format!("certs/node-n{number}.pem"));
    follow(site, Place::Node(number), once.lines().next().expect("a command"));
    let own = format!("name=n{number} address=10.0.0.{number}\n");
    follow(site, Place::Node(number), &on_each.replace("name=n1 address=10.0.0.1\n", &own));
}

fn expect_version(site: &Site, version: &str) {
    let filter = "'[.nodes[].version] | unique | join(\",\")'";
    assert_eq!(site.run(&format!("kvcli status -o json | jq -r {filter}")), version);
}

/// Prints `name`, and runs `action` while `chaos` sends requests without injecting faults. Panics
/// unless `chaos` passes.
fn step(site: &mut Site, name: &str, action: fn(&mut Site)) {
    println!("  {name}");
    site.run(
        "rm -f exit-code; : > output
        (set +e; chaos run --cluster certs/chaos.toml --faults none --time 1m --max-gap 10s --yes
        echo $? > exit-code) > output 2>&1 < /dev/null &",
    );
    wait_until("chaos writes", WAIT_MAX, || {
        !site.run("kvcli scan chaos/ --keys-only --limit 1; test ! -e exit-code").is_empty()
    });
    action(site);
    assert!(!site.run("cat output").contains("Checked"), "the step has outlasted the workload");
    wait_until("chaos ends", 3 * WAIT_MAX, || !site.run("cat exit-code 2>&- || true").is_empty());
    assert_eq!(site.run("cat exit-code"), "0", "{}", site.run("cat output"));
    print_verdict(&site.run("cat output"));
}

fn print_verdict(output: &str) {
    let verdict = output.lines().find(|line| line.starts_with("passed"));
    println!("    {}", verdict.expect(output));
}

fn level(site: &Site) -> String {
    site.run("kvcli cluster level -o json | jq .level")
}

fn pin_and_upgrade(site: &mut Site) {
    site.run(blocks_under(UPGRADE, "Upgrade the cluster")[0]);
    change_version(site, NEW);
}

fn change_version(site: &mut Site, version: &str) {
    let on_each = blocks_under(UPGRADE, "Upgrade the cluster")[1];
    site.expect_rolling_restart(|| {
        for number in 1..=3 {
            copy_package(site, number, version);
            follow(site, Place::Node(number), &on_each.replace("@n1", &format!("@n{number}")));
        }
    });
    expect_version(site, version);
    assert_eq!(level(site), OLD_LEVEL.to_string());
}

fn unpin(site: &mut Site) {
    site.run(blocks_under(UPGRADE, "Upgrade the cluster")[2]);
    wait_until("the level rises", WAIT_MAX, || level(site) == wire::LEVEL_MAX.to_string());
}

/// Returns shell commands that export the S3 bucket's variables, and set `$target` to the archive's
/// URL.
fn with_bucket() -> String {
    format!("export {}; target={TARGET}", BUCKET.replace('\n', " "))
}

fn start_the_archive(site: &mut Site) {
    site.admin.run(
        "mkdir -p /srv/buckets/my-bucket
        systemd-run $(command -v rclone) serve s3 /srv/buckets --config /dev/null \
            --addr 10.0.0.9:9000 --auth-key archiver,the-secret-of-the-archiver",
    );
    site.run(blocks_under(BACKUP, "A user for backups")[0]);
    site.run(blocks_under(BACKUP, "Start the archive")[0]);
    start_the_archiver(site);
}

/// Starts the `kvarchive` service on n1's machine, and waits until `kvarchive status` succeeds for
/// the current cluster.
fn start_the_archiver(site: &mut Site) {
    copy_to(site, 1, "archive.pub certs/client-backup.pem");
    let commands = blocks_under(BACKUP, "Start the archive")[1]
        .replace("TARGET=/var/lib/kvarchive", &format!("TARGET={TARGET}\n{BUCKET}"))
        .replace("target=/var/lib/kvarchive", &with_bucket());
    follow(site, Place::Node(1), &commands);
    let cluster_id = site.run("kvcli status -o json | jq -er .cluster_id");
    let status = format!("{}; kvarchive status $target --cluster {cluster_id}", with_bucket());
    site.run(&format!("timeout 60 sh -c 'until {status}; do sleep 1; done'"));
}

fn run_chaos(site: &Site) {
    site.run(&blocks_under(DEPLOYED, "Describe the cluster").concat());
    print_verdict(&site.run(&blocks_under(DEPLOYED, "Get a verdict").concat()));
}

/// Destroys the machines of the nodes `first` to 3, counted from 1, with all their data.
fn lose_machines(site: &mut Site, first: usize) {
    site.hosts.truncate(first - 1);
    for number in first..=3 {
        site.admin.run(&format!("ip link delete db{number} || true"));
    }
}

/// Boots a fresh machine with the name and address of the lowest-numbered machine that was
/// destroyed.
fn boot_machine(site: &mut Site) {
    site.add_host();
    // Its network card has another hardware address.
    for machine in site.hosts.iter().chain([&site.admin]) {
        machine.run("ip neighbour flush all");
    }
}

fn replace_a_machine(site: &mut Site) {
    lose_machines(site, 3);
    boot_machine(site);
    site.run(blocks_under(MEMBERS, "A machine is lost")[1]);
    set_up_machine(site, 3, NEW);
    site.run("kvcli wait --all");
}

fn renew_certificates(site: &mut Site) {
    let [renew, install, check] =
        Vec::from_iter(blocks_under(ACCESS, "Certificates")[0].lines())[..]
    else {
        panic!("three commands")
    };
    let earliest_expiry = "kvcli status -o json | jq -e '[.nodes[].certificate_until_s] | min'";
    let before = site.run(&earliest_expiry.replace("min", "max"));
    site.run(renew);
    for number in 1..=3 {
        copy_to(site, number, &format!("certs/node-n{number}.pem"));
        follow(site, Place::Node(number), &install.replace("1 2 3", &number.to_string()));
    }
    wait_until("all nodes use the new files", WAIT_MAX, || before < site.run(earliest_expiry));
    site.run(check);
    copy_to(site, 1, "certs/client-backup.pem");
    let for_archiver = "install -m 0640 -g kvnode certs/client-backup.pem /etc/kvnode/archive.pem";
    follow(site, Place::Node(1), for_archiver);
}

fn lose_all_and_restore(site: &mut Site) {
    // Each line of `writes` has the times before and after one increment, in nanoseconds.
    site.run(
        "(while before=$(date +%s%N); kvcli --timeout 5s incr counter > /dev/null; do
            echo $before $(date +%s%N)
        done) > writes 2> /dev/null < /dev/null &
        sleep 10; date +%s > second; sleep 10",
    );
    lose_machines(site, 1);
    let count = |condition: &str| -> u64 {
        let script = format!("awk -v chosen=$(cat second)e9 '{condition}' writes | wc -l");
        site.run(&script).parse().expect("a number")
    };
    let [acknowledged, begun, all] = ["$2 < chosen", "$1 < chosen + 1e6", "1"].map(count);
    assert!(0 < acknowledged && begun < all, "the writer has stopped early");

    let extract = blocks_under(BACKUP, "Lose every machine").concat();
    let at = "--at $(date -u -d @$(cat second) +%FT%TZ)";
    site.run(&format!("{}\n{} {at}", with_bucket(), extract.trim_end()));
    site.run(&format!("{}; kvarchive verify $target --key-file archive.key", with_bucket()));
    for number in 1..=3 {
        boot_machine(site);
        set_up_machine(site, number, NEW);
    }
    copy_to(site, 1, "latest.backup");
    let restore = &blocks_under(BACKUP, "Restore the whole cluster")[..3];
    for commands in restore {
        follow(site, Place::Admin, &commands.replace("monday.backup", "latest.backup"));
    }

    assert_eq!(site.run("kvcli get greeting"), "hello");
    let restored: u64 = site.run("kvcli get counter").parse().expect("a number");
    assert!((acknowledged..=begun).contains(&restored), "{restored}, not {acknowledged}..={begun}");
    println!("    {restored} of {all} increments are back, as at that second");
}
