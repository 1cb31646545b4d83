//! `kvnode dev`: a cluster of one on loopback, with the same disk writes as any other.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

use data::RealDisk;
use node::first_entry;
use wire::address::Address;

use crate::commands::init::{initial_identity, lock, read_identity};
use crate::commands::run::ports::reachable;
use crate::commands::run::{End, serve};
use crate::config::addresses::Addresses;
use crate::config::flags::{AddressArgs, Cluster, DevArgs, Tuning};
use crate::config::settings::check_tuning;
use crate::exit::{Exit, Failure, OrExit, say};
use crate::server::signals::{OnHangup, Signals};

const NAME: &str = "n1";

/// The peer address in the node's identity. It is never dialled, because a cluster of one has no
/// peers.
const PEER_ADDR: &str = "127.0.0.1:7217";

pub(crate) fn dev(args: &DevArgs) -> Result<(), Failure> {
    let signals =
        Signals::block(OnHangup::Stop).or_exit(Exit::Internal, || "cannot block signals")?;
    let address =
        |text: &str| text.parse::<Address>().map_err(|error| Exit::Internal.with_message(error));
    // Dropping `_temporary` deletes the directory.
    let (_temporary, dir) = match &args.data_dir {
        Some(dir) => (None, dir.clone()),
        None => {
            let temporary = tempfile::Builder::new()
                .prefix("kvnode-dev-")
                .permissions(Permissions::from_mode(0o700))
                .tempdir()
                .or_exit(Exit::Io, || "cannot create a directory")?;
            let dir = temporary.path().to_owned();
            (Some(temporary), dir)
        }
    };
    let mut disk =
        RealDisk::create(&dir).or_exit(Exit::Io, || format!("cannot create {}", dir.display()))?;
    let identity = match read_identity(&dir, &mut disk)? {
        Some(identity) if identity.members.len() == 1 => identity,
        Some(identity) => {
            let message = format!(
                "{} belongs to a cluster of {} nodes: use `kvnode run`",
                dir.display(),
                identity.members.len()
            );
            return Err(Exit::Config.with_message(message));
        }
        None => {
            let identity = initial_identity(
                &Cluster(vec![(NAME.to_owned(), address(PEER_ADDR)?)]),
                NAME,
                "dev",
            )?;
            let _lock = lock(&dir)?;
            data::init(&mut disk, &identity, &first_entry(&identity.members))
                .or_exit(Exit::Io, || format!("cannot initialise {}", dir.display()))?;
            identity
        }
    };
    drop(disk);
    let own = AddressArgs {
        listen_peer: Some(address("127.0.0.1:0")?),
        listen_http: args.listen_http.clone(),
        ..AddressArgs::for_clients(args.listen_client.clone())
    };
    let addresses = Addresses::alone(own);
    let tuning =
        Tuning { logging: args.logging.clone(), insecure: args.insecure, ..Tuning::default() };
    check_tuning(&tuning)?;
    let kept = if args.data_dir.is_some() { "" } else { ", gone when this ends" };
    // Such settings are for another cluster.
    let config = if cli::settings_file::kvcli_has_any() { " --config /dev/null" } else { "" };
    let end = serve(&dir, &identity, &addresses, &tuning, signals, |clients| {
        let clients = reachable(clients);
        say(format_args!(
            "one node at {clients}, data in {}{kept}. Try:\n  kvcli{config} --endpoints \
             {clients} put hello world",
            dir.display()
        ));
    })?;
    if let End::Damaged(failure) = end { Err(failure) } else { Ok(()) }
}
