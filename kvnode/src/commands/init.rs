//! `kvnode init`: prepares a directory for a node. For a new cluster that is done offline:
//! everything that it writes except the disk id follows from its arguments, so all nodes start with
//! the same log entry. A new member of a running cluster asks another for its id.

use std::path::Path;

use cli::Service;
use data::{
    Disk, Identity, IdentityError, InitError, InitialMember, LockError, LockGuard, RealDisk,
};
use node::first_entry;
use raft::{DiskId, NodeId};
use wire::{Invitation, Member};

use crate::commands::first_admin;
use crate::commands::join::invitation;
use crate::config::flags::{Cluster, InitArgs};
use crate::exit::{Exit, Failure, OrExit, say};
use crate::owner::ActingAs;
use crate::server::{Certificates, TlsMode};

/// A file that exists in a data directory while `kvnode restore` writes to it. No node starts
/// there, so the restore can always be repeated.
pub(crate) const RESTORING: &str = "restoring";

pub(crate) fn init(args: &InitArgs) -> Result<(), Failure> {
    let dir = &args.data_dir;
    let Some(cluster) = &args.cluster else { return join(args) };
    let identity = initial_identity(cluster, &args.name, &args.cluster_token)?;
    let _owner = ActingAs::owner_of_new(dir);
    let mut disk = create_disk(dir)?;
    if let Some(present) = read_identity(dir, &mut disk)? {
        return compare(dir, &present, &identity);
    }
    if let Some(file) = &args.admin_token_file {
        first_admin::keep(dir, file)?;
    }
    if write(dir, &mut disk, &identity, Some(&first_entry(&identity.members)))? {
        say(format_args!("initialised {} as {}", dir.display(), description(&identity)));
        return Ok(());
    }
    match read_identity(dir, &mut disk)? {
        Some(present) => compare(dir, &present, &identity),
        None => Err(Exit::Io.with_message(format!(
            "{}: the identity file has disappeared; is another process using this directory?",
            dir.display()
        ))),
    }
}

/// Makes the directory a new member of a running cluster. Its log is empty: the leader sends
/// everything.
fn join(args: &InitArgs) -> Result<(), Failure> {
    let dir = &args.data_dir;
    let members: Vec<_> = args.join.iter().map(|member| (member.clone(), member.host())).collect();
    let certificates = Certificates::given(&args.tls, &args.name, TlsMode::Required)?;
    let invitation =
        invitation(&members, &args.name, certificates.as_ref().map(Certificates::client));
    let _owner = ActingAs::owner_of_new(dir);
    let mut disk = create_disk(dir)?;
    if let Some(present) = read_identity(dir, &mut disk)? {
        let is_other = invitation.is_ok_and(|invitation| {
            (invitation.cluster_id, invitation.node) != (present.cluster_id, present.node)
        });
        if is_other || present.name != args.name {
            let message = format!(
                "{} holds the data of {}, not of the new member: choose another --data-dir, or \
                 delete it if it is not needed",
                dir.display(),
                description(&present)
            );
            return Err(Exit::Config.with_message(message));
        }
        say(format_args!("{} is already initialised as {}", dir.display(), description(&present)));
        return Ok(());
    }
    let identity = joined(&invitation?, &args.name, new_disk_id()?);
    if !write(dir, &mut disk, &identity, None)? {
        return Err(Exit::InUse.with_message(format!(
            "{}: another `kvnode init` is using this directory",
            dir.display()
        )));
    }
    say(format_args!("initialised {} as {}", dir.display(), description(&identity)));
    Ok(())
}

/// Returns the identity of a member that joins a running cluster with this invitation.
pub(crate) fn joined(invitation: &Invitation, name: &str, disk_id: DiskId) -> Identity {
    let member = |member: &Member| InitialMember {
        id: member.id,
        name: member.name.clone(),
        peer_addr: member.peer_addr.clone(),
    };
    let members = invitation.members.iter().map(member).collect();
    Identity {
        cluster_id: invitation.cluster_id,
        node: invitation.node,
        name: name.to_owned(),
        disk_id,
        members,
        origin: invitation.origin,
    }
}

pub(crate) fn description(identity: &Identity) -> String {
    format!("{}, node {} of cluster {}", identity.name, identity.node.0, identity.cluster_id)
}

pub(crate) fn create_disk(dir: &Path) -> Result<RealDisk, Failure> {
    RealDisk::create(dir).or_exit(Exit::Io, || format!("cannot create {}", dir.display()))
}

/// Initialises the directory with an identity and, for a founding member of a new cluster, the
/// first log entry. Returns false if another `init` was faster.
pub(crate) fn write(
    dir: &Path,
    disk: &mut RealDisk,
    identity: &Identity,
    first_entry: Option<&[u8]>,
) -> Result<bool, Failure> {
    let _lock = lock(dir)?;
    let outcome = match first_entry {
        Some(first_entry) => data::init(disk, identity, first_entry),
        None => data::init_empty(disk, identity),
    };
    match outcome {
        Ok(()) => Ok(true),
        Err(InitError::AlreadyInitialised) => Ok(false),
        Err(error @ InitError::LogWithoutIdentity { .. }) => {
            Err(Exit::Config.with_message(format!("{}/{error}", dir.display())))
        }
        Err(error) => Err(Exit::Io.with_error(
            anyhow::Error::new(error).context(format!("cannot initialise {}", dir.display())),
        )),
    }
}

pub(crate) fn open_disk(dir: &Path) -> Result<RealDisk, Failure> {
    RealDisk::open(dir).or_exit(Exit::Io, || format!("cannot open {}", dir.display()))
}

/// Reads the identity of a directory, or returns `None` if it is not initialised. An interrupted
/// recovery is completed first, and an interrupted restore is an error.
pub(crate) fn read_identity(dir: &Path, disk: &mut impl Disk) -> Result<Option<Identity>, Failure> {
    if dir.join(RESTORING).exists() {
        let _lock = lock(dir)?;
        return Err(Exit::Config.with_message(format!(
            "{}: `kvnode restore` was interrupted; run it again",
            dir.display()
        )));
    }
    if let Err(IdentityError::Unfinished) = data::read_identity(disk) {
        let _lock = lock(dir)?;
        data::finish_replacement(disk)
            .or_exit(Exit::Io, || format!("cannot finish `kvnode recover` in {}", dir.display()))?;
    }
    data::read_identity(disk).map_err(|error| {
        let exit = match &error {
            IdentityError::Corrupt { .. } | IdentityError::Missing => Exit::Corrupt,
            IdentityError::Version { .. } => Exit::Config,
            IdentityError::Unfinished | IdentityError::Io(_) => Exit::Io,
        };
        let fix = ", and there is no intact identity.copy. If a majority runs without this node, \
                   move the directory away, and use `kvcli member replace`. Otherwise `kvnode \
                   restore` makes a new cluster from a backup";
        let fix = if exit == Exit::Corrupt { fix } else { "" };
        exit.with_message(format!("{}/{error}{fix}", dir.display()))
    })
}

/// Locks the directory for this process.
pub(crate) fn lock(dir: &Path) -> Result<LockGuard, Failure> {
    data::lock(dir).map_err(|error| match error {
        // The kernel reports a process of another PID namespace as 0.
        LockError::Held { pid: 0 } => Exit::InUse.with_message(format!(
            "{} is in use by a process in another container, or outside this one: stop it first, \
             or choose another --data-dir",
            dir.display()
        )),
        LockError::Held { pid } if let Some(service) = Service::of(dir) => {
            let dir = dir.display();
            let stop = service.systemctl("stop");
            Exit::InUse.with_message(format!("{dir} is in use by process {pid}. First run: {stop}"))
        }
        LockError::Held { pid } => Exit::InUse.with_message(format!(
            "{} is in use by process {pid}: stop it first, or choose another --data-dir",
            dir.display()
        )),
        error @ LockError::Io(_) => {
            Exit::Io.with_message(format!("cannot lock {}: {error}", dir.display()))
        }
    })
}

/// Returns the identity of the first member `name` of a new cluster, with a new disk id. Fails if
/// `cluster` does not list that name.
pub(crate) fn initial_identity(
    cluster: &Cluster,
    name: &str,
    token: &str,
) -> Result<Identity, Failure> {
    let members: Vec<InitialMember> = (1..)
        .zip(&cluster.0)
        .map(|(id, (name, address))| InitialMember {
            id: NodeId(id),
            name: name.clone(),
            peer_addr: address.to_string(),
        })
        .collect();
    let Some(node) = members.iter().find(|member| member.name == name).map(|member| member.id)
    else {
        let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
        return Err(Exit::Usage.with_message(format!(
            "--name {name} is not in --cluster, which has {}",
            names.join(", ")
        )));
    };
    let pairs: Vec<(&str, &str)> =
        members.iter().map(|member| (member.name.as_str(), member.peer_addr.as_str())).collect();
    let cluster_id = data::cluster_id(token, &pairs);
    Ok(Identity {
        cluster_id,
        node,
        name: name.to_owned(),
        disk_id: new_disk_id()?,
        members,
        origin: None,
    })
}

pub(crate) fn new_disk_id() -> Result<DiskId, Failure> {
    random_id().map(DiskId)
}

pub(crate) fn random_id() -> Result<u128, Failure> {
    let mut id = [0; 16];
    getrandom::fill(&mut id).map_err(|error| {
        Exit::Io.with_message(format!("the system has no random bytes: {error}"))
    })?;
    Ok(u128::from_le_bytes(id))
}

/// Checks a repeated `kvnode init` against the identity that the directory already has. Succeeds if
/// the arguments are the same, or no longer matter.
fn compare(dir: &Path, present: &Identity, wanted: &Identity) -> Result<(), Failure> {
    let differences = differences(present, wanted);
    if differences.is_empty() {
        say(format_args!("{} is already initialised as {}", dir.display(), description(present)));
        return Ok(());
    }
    // Members change, and a restore makes another cluster, while the command of a machine stays the
    // same.
    let has_joined = present.node.0 > present.members.len() as u64;
    let has_state = data::has_state(&mut open_disk(dir)?, present)
        .or_exit(Exit::Io, || format!("cannot read {}", dir.display()))?;
    if present.name == wanted.name && (has_joined || has_state) {
        say(format_args!(
            "{} is already initialised as {}. It keeps its cluster and its members",
            dir.display(),
            description(present)
        ));
        return Ok(());
    }
    Err(Exit::Config.with_message(format!(
        "{} is already initialised with other arguments; nothing was changed:\n  {}\n  Run it as \
         it is, or choose another --data-dir",
        dir.display(),
        differences.join("\n  ")
    )))
}

/// Describes each argument of `kvnode init` in which two identities differ.
fn differences(present: &Identity, wanted: &Identity) -> Vec<String> {
    let mut differences = Vec::new();
    if present.name != wanted.name {
        differences.push(format!("--name: it is {}, not {}", present.name, wanted.name));
    }
    for member in &wanted.members {
        match present.members.iter().find(|other| other.name == member.name) {
            None => differences
                .push(format!("--cluster: it does not have {}={}", member.name, member.peer_addr)),
            Some(other) if other.peer_addr != member.peer_addr => {
                differences.push(format!(
                    "--cluster: it has {}={}, not {}",
                    other.name, other.peer_addr, member.peer_addr
                ));
            }
            Some(_) => {}
        }
    }
    for member in &present.members {
        if wanted.members.iter().all(|other| other.name != member.name) {
            differences.push(format!("--cluster: it has {}={} too", member.name, member.peer_addr));
        }
    }
    // The cluster id is a hash of the members and the token. With equal members, only the token can
    // have changed it.
    if differences.iter().all(|difference| difference.starts_with("--name"))
        && present.cluster_id != wanted.cluster_id
    {
        differences.push(format!(
            "--cluster-token: it is of cluster {}, the token makes it {}",
            present.cluster_id, wanted.cluster_id
        ));
    }
    differences
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(cluster: &str, name: &str, token: &str) -> Identity {
        let members = cluster.split(',').map(|part| part.split_once('=').unwrap());
        let cluster = Cluster(
            members.map(|(name, address)| (name.to_owned(), address.parse().unwrap())).collect(),
        );
        initial_identity(&cluster, name, token).unwrap()
    }

    #[test]
    fn init_produces_the_same_first_log_entry_on_every_node() {
        let one = identity("n1=h:1,n2=h:2", "n1", "");
        let two = identity("n1=h:1,n2=h:2", "n2", "");
        assert_eq!(first_entry(&one.members), first_entry(&two.members));
        assert_eq!(one.cluster_id, two.cluster_id);
        assert_ne!(one.disk_id, two.disk_id);
        assert_eq!((one.node, two.node), (NodeId(1), NodeId(2)));
    }

    #[test]
    fn a_repeated_init_lists_every_argument_that_differs() {
        let present = identity("n1=h:1,n2=h:2", "n1", "");
        let lines = |cluster: &str, name: &str, token: &str| {
            differences(&present, &identity(cluster, name, token))
        };
        assert_eq!(lines("n1=h:1,n2=h:2", "n1", ""), [""; 0]);
        assert_eq!(lines("n1=h:1,n2=h:2", "n2", ""), ["--name: it is n1, not n2"]);
        assert_eq!(
            lines("n1=h:9,n3=h:3", "n3", ""),
            [
                "--name: it is n1, not n3",
                "--cluster: it has n1=h:1, not h:9",
                "--cluster: it does not have n3=h:3",
                "--cluster: it has n2=h:2 too"
            ]
        );
        let token = lines("n1=h:1,n2=h:2", "n1", "other");
        assert!(
            matches!(token.as_slice(), [line] if line.starts_with("--cluster-token")),
            "{token:?}"
        );
    }

    #[test]
    fn init_with_a_name_that_is_not_in_the_member_list_is_a_usage_error() {
        let cluster = Cluster(vec![("n1".to_owned(), "h:1".parse().unwrap())]);
        let failure = initial_identity(&cluster, "n9", "").unwrap_err();
        assert_eq!(failure.exit, Exit::Usage);
        assert!(failure.to_string().contains("n9"), "{failure}");
    }
}
