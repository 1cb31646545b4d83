//! Decides which sockets a node listens on, and warns about addresses that others cannot use.
//! `kvnode run` and `kvnode config check` both use this module, so they cannot disagree.
//!
//! Debian and Ubuntu map a machine's own name to 127.0.1.1, while all other machines know that name
//! by its real address. A node that is to listen on such a name listens on all addresses instead,
//! provided that it requires TLS and that its cluster is not confined to this machine.

use std::cell::OnceCell;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use data::Identity;
use nix::sys::socket::{getsockopt, sockopt};
use wire::address::Address;

use crate::config::flags::{AddressArgs, Tuning};

/// The timeout for DNS lookups of addresses that the node does not listen on, such as those of
/// other members. The name server of a member that is down may hang, and must not delay the start.
const LOOKUP_MAX: Duration = Duration::from_secs(1);

/// The addresses of a node, and those of the other members.
pub(crate) struct Addresses {
    /// This node's address flags. `listen_peer` defaults to its address in the list of members.
    pub(crate) own: AddressArgs,
    /// The names and peer addresses of the other members as of this node's first start, followed by
    /// the addresses given with `--peer`.
    pub(crate) others: Vec<(String, Address)>,
    /// This node's peer address in the list of members from its first start, if it is listed.
    listed: Option<Address>,
    /// Whether the peer address that this node announces differs from `listed`. If so, the
    /// addresses of the other members may be out of date, too.
    has_moved: bool,
}

/// The kind of a listening port. It is displayed as in the flag `--listen-KIND`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum PortKind {
    Client,
    Peer,
    Http,
}

/// The listen address and the advertised address that are configured for one of a node's ports.
#[derive(Clone, Copy)]
pub(crate) struct PortSettings<'a> {
    pub(crate) kind: PortKind,
    pub(crate) listen: &'a Address,
    pub(crate) advertise: Option<&'a Address>,
}

/// A note or warning for the operator about a configured address.
#[derive(Debug)]
pub(crate) struct Remark {
    pub(crate) severity: Severity,
    pub(crate) text: String,
}

/// How serious a remark is. The mildest variant comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Severity {
    /// The address works, but in a way that is worth a note, such as through port forwarding.
    Info,
    /// The address may be a mistake, or may be intended.
    Doubtful,
    /// Clients on other machines cannot use the address. The node reports that to `kvcli doctor`.
    Faulty,
    /// The other members cannot use the address. `kvnode config check` also fails.
    CutOff,
}

impl Addresses {
    /// Returns the addresses of a node that knows no other members.
    pub(crate) fn alone(own: AddressArgs) -> Addresses {
        Addresses { own, others: Vec::new(), listed: None, has_moved: false }
    }

    /// Combines the settings of the node `name` with a list of members, which may include it.
    pub(crate) fn new(args: &AddressArgs, name: &str, members: &[(String, Address)]) -> Addresses {
        let listed = members.iter().find(|(member, _)| member == name);
        let listed = listed.map(|(_, address)| address.clone());
        let listen_peer = args.listen_peer.clone().or_else(|| listed.clone());
        let others = members.iter().filter(|(member, _)| member != name).cloned();
        let moved = args.peer.iter().map(|address| (address.host(), address.clone()));
        Addresses {
            own: AddressArgs { listen_peer, ..args.clone() },
            others: others.chain(moved).collect(),
            listed,
            has_moved: false,
        }
    }

    /// Combines the settings of a node with the members in its data directory.
    pub(crate) fn of(args: &AddressArgs, identity: &Identity) -> Addresses {
        let members: Vec<(String, Address)> = identity
            .members
            .iter()
            // An earlier member may have had this node's name.
            .filter(|member| member.id == identity.node || member.name != identity.name)
            .filter_map(|member| Some((member.name.clone(), member.peer_addr.parse().ok()?)))
            .collect();
        let addresses = Addresses::new(args, &identity.name, &members);
        let has_moved = addresses.announced_to_peers() != addresses.listed.as_ref();
        Addresses { has_moved, ..addresses }
    }

    fn announced_to_peers(&self) -> Option<&Address> {
        self.own.advertise_peer.as_ref().or(self.own.listen_peer.as_ref())
    }

    /// Returns whether the host of `address` is this machine's host name, or this node's host in
    /// the list of members. Any other name may resolve to loopback on purpose.
    fn is_own_name(&self, address: &Address) -> bool {
        let is_same_host = |listed: &Address| listed.host().eq_ignore_ascii_case(&address.host());
        is_host_name(address) || self.listed.as_ref().is_some_and(is_same_host)
    }

    /// Returns the settings of each port that the node has.
    pub(crate) fn ports(&self) -> impl Iterator<Item = PortSettings<'_>> {
        let own = &self.own;
        let ports = [
            (PortKind::Client, Some(&own.listen_client), &own.advertise_client),
            (PortKind::Peer, own.listen_peer.as_ref(), &own.advertise_peer),
            (PortKind::Http, own.listen_http.as_ref(), &own.advertise_http),
        ];
        ports.into_iter().filter_map(|(kind, listen, advertise)| {
            Some(PortSettings { kind, listen: listen?, advertise: advertise.as_ref() })
        })
    }
}

impl PortSettings<'_> {
    /// Returns the error message for a listen address that resolves to `socket`, whose IP address
    /// this machine does not have.
    pub(crate) fn not_of_this_machine(&self, socket: SocketAddr) -> String {
        let PortSettings { kind, listen, .. } = self;
        let what = match listen.literal() {
            Some(_) => "it".to_owned(),
            None => socket.ip().to_string(),
        };
        format!(
            "cannot listen on {listen}: {what} is not an address of this machine. Correct {}. \
             Behind NAT, set --listen-{kind} to an address of this machine, and --advertise-{kind} \
             to {listen}",
            self.flags()
        )
    }

    /// Returns the names of the flags that may have set this listen address, for error messages.
    fn flags(&self) -> String {
        match self.kind {
            PortKind::Peer => "--cluster or --listen-peer".to_owned(),
            kind => format!("--listen-{kind}"),
        }
    }
}

/// Resolves a node's configured addresses on this machine, chooses the socket that each port
/// listens on, and produces warnings about them.
pub(crate) struct Planner<'a> {
    addresses: &'a Addresses,
    requires_tls: bool,
    tls_files: Option<tls::Files>,
    /// Where the other members are, looked up on first use. When a node starts, this is needed only
    /// if one of its own addresses is on loopback.
    layout: OnceCell<Layout>,
}

/// The socket address that a port is to listen on, as chosen by `Planner::plan`.
#[derive(Clone, Copy)]
pub(crate) struct Plan {
    pub(crate) socket: SocketAddr,
    /// The address that the configured host resolves to. It differs from `socket` if the node is to
    /// listen on all addresses instead.
    found: SocketAddr,
    /// Whether this plan is the fallback from all addresses to `found`, because another process
    /// uses the same port number at another address.
    is_narrowed: bool,
}

impl Plan {
    /// Returns a fallback plan that listens only on the resolved address instead of on all
    /// addresses. It is for a port that is in use at another address, for example by a proxy that
    /// forwards to this node. Returns `None` if this plan already uses the resolved address.
    pub(crate) fn narrowed(&self) -> Option<Plan> {
        let narrowed = Plan { socket: self.found, found: self.found, is_narrowed: true };
        (self.socket != self.found).then_some(narrowed)
    }

    /// Returns whether connections to `target`, which is on this machine, arrive at the socket.
    fn accepts(&self, target: &SocketAddr) -> bool {
        let own = self.socket;
        let covers_it = own.ip().is_unspecified() && (own.is_ipv6() || target.is_ipv4());
        own.port() == target.port() && (covers_it || own.ip() == target.ip())
    }
}

/// Whether the other members run on this machine or elsewhere, according to DNS lookups.
#[derive(Default)]
struct Layout {
    /// The outcome of each member's lookup, in the order of `Addresses::others`.
    lookups: Vec<Lookup>,
    /// The name of the first member that is on another machine, or `None` if none is known to be.
    elsewhere: Option<String>,
    has_local: bool,
    has_unresolved: bool,
}

/// The sockets that an address stands for, an error message, or `None` if the lookup took too long.
type Lookup = Option<Result<Vec<SocketAddr>, String>>;

impl<'a> Planner<'a> {
    pub(crate) fn new(addresses: &'a Addresses, tuning: &Tuning) -> Planner<'a> {
        let requires_tls = matches!(tuning.tls.files(), Ok(Some(_))) && !tuning.insecure;
        let tls_files = tuning.tls.files().ok().flatten();
        Planner { addresses, requires_tls, tls_files, layout: OnceCell::new() }
    }

    /// Resolves the listen address of `port`, and chooses the socket address to listen on. This
    /// machine may not have that address, so binding can still fail. Fails with a message if the
    /// host name cannot be resolved.
    pub(crate) fn plan(&self, port: PortSettings<'_>) -> Result<Plan, String> {
        let all = tls::look_up_all(port.listen).map_err(|error| {
            format!("cannot listen: {error}. Correct {}, or add the name to DNS", port.flags())
        })?;
        // The first address decides whether other machines can connect.
        let mut alike = all.iter().copied().filter(|one| is_loopback(one) == is_loopback(&all[0]));
        let found = tls::listenable(alike.find(is_of_this_machine).unwrap_or(all[0]));
        let is_misleading = is_loopback(&found)
            && !means_loopback(port.listen)
            && self.addresses.is_own_name(port.listen);
        if !(is_misleading && self.requires_tls && self.is_for_other_machines(port.listen, &all)) {
            return Ok(Plan { socket: found, found, is_narrowed: false });
        }
        Ok(Plan { socket: (all_addresses(), found.port()).into(), found, is_narrowed: false })
    }

    /// Returns whether other machines are meant to connect to `name`, a host name that resolves to
    /// loopback here. `all` are the addresses that it resolves to.
    ///
    /// The nodes of a cluster on one machine may use the same port at different loopback addresses,
    /// so none of them may listen on all addresses.
    fn is_for_other_machines(&self, name: &Address, all: &[SocketAddr]) -> bool {
        let is_known_outside = is_host_name(name) || !all.iter().all(is_loopback);
        match self.layout() {
            Layout { elsewhere: Some(_), .. } => true,
            // At boot, the name server may not answer yet.
            Layout { has_unresolved: true, has_local, .. } => !has_local || is_known_outside,
            Layout { has_local, .. } => !has_local && is_known_outside,
        }
    }

    /// Returns the notes and warnings for the operator about `port`, if it listens as `plan` says.
    pub(crate) fn remarks(&self, port: PortSettings<'_>, plan: &Plan) -> Vec<Remark> {
        let advertised = port.advertise.and_then(|address| self.on_advertised(port, address, plan));
        let for_kind = match port.kind {
            PortKind::Peer => self.on_listed(port, plan),
            PortKind::Client => self.on_certificate(port),
            PortKind::Http => None,
        };
        // The other members may have moved here, and the other process may be a proxy.
        let is_unsure = self.addresses.has_moved || plan.is_narrowed;
        let worst = if is_unsure { Severity::Doubtful } else { Severity::CutOff };
        let remarks = [self.on_listened(port, plan), advertised, for_kind].into_iter().flatten();
        remarks.map(|remark| Remark { severity: remark.severity.min(worst), ..remark }).collect()
    }

    fn on_listened(&self, port: PortSettings<'_>, plan: &Plan) -> Option<Remark> {
        let PortSettings { kind, listen, advertise } = port;
        if !is_loopback(&plan.found) {
            // The kernel lets a node listen on a broadcast address, and may allow any other.
            let is_usable = plan.found.ip().is_unspecified() || is_of_this_machine(&plan.found);
            let text = format!(
                "{} is not an address of this machine, so nobody can connect to {listen}. Correct \
                 {}",
                plan.found.ip(),
                port.flags()
            );
            return (!is_usable).then_some(Remark { severity: Severity::Doubtful, text });
        }
        if means_loopback(listen) {
            return advertise.is_none().then(|| self.on_loopback(kind, listen, &port.flags()))?;
        }
        let host = listen.host();
        let meaning = format!("{host} is {} on this machine", plan.found.ip());
        if plan.socket != plan.found {
            let text = format!("{meaning}, so the {kind} port listens on {}", plan.socket);
            return Some(Remark { severity: Severity::Info, text });
        }
        let layout = self.layout();
        let severity = match &layout.elsewhere {
            // A proxy may forward from the advertised address.
            Some(_) if advertise.is_some_and(|other| other != listen) => Severity::Doubtful,
            Some(_) if kind == PortKind::Peer => Severity::CutOff,
            Some(_) if self.addresses.is_own_name(listen) => Severity::Faulty,
            None if layout.has_local && !is_host_name(listen) => return None,
            _ => Severity::Doubtful,
        };
        let text = format!(
            "{meaning}, a loopback address, so other machines cannot connect to {listen}. Give \
             {host} its real address in /etc/hosts, or set --listen-{kind} to that address"
        );
        Some(Remark { severity, text })
    }

    fn on_advertised(
        &self,
        port: PortSettings<'_>,
        address: &Address,
        plan: &Plan,
    ) -> Option<Remark> {
        let flag = format!("--advertise-{}", port.kind);
        if means_loopback(address) {
            return self.on_loopback(port.kind, address, &flag);
        }
        let text = match look_up_briefly([address]).remove(0)? {
            Err(error) => format!("{flag}: {error}"),
            Ok(all) if !all.iter().any(|one| is_loopback(one) || is_of_this_machine(one)) => {
                let text = format!(
                    "{flag}: {address} is not on this machine, so something must forward it to {}",
                    plan.socket
                );
                return Some(Remark { severity: Severity::Info, text });
            }
            Ok(all) if all.iter().any(|one| plan.accepts(one)) => return None,
            Ok(all) => format!(
                "{flag}: {address} leads to {} on this machine, but the node listens on {}. Unless \
                 a proxy forwards to it, correct {flag}, --listen-{} or /etc/hosts",
                all[0], plan.socket, port.kind
            ),
        };
        Some(Remark { severity: Severity::Doubtful, text })
    }

    /// Returns a warning if connections to this node's address in the list of members would not
    /// reach its peer port, and no `--advertise-peer` explains the difference.
    fn on_listed(&self, port: PortSettings<'_>, plan: &Plan) -> Option<Remark> {
        let is_other = |listed: &&Address| port.advertise.is_none() && *listed != port.listen;
        let listed = self.addresses.listed.as_ref().filter(is_other)?;
        let all = look_up_briefly([listed]).remove(0)?.ok()?;
        // To other machines, a name on loopback may stand for the address that is listened on.
        let may_be_right = |one: &SocketAddr| {
            is_loopback(one) && !means_loopback(listed) && one.port() == plan.socket.port()
        };
        let text = format!(
            "--cluster has this node at {listed}, but it listens for peers on {}. Unless it has \
             moved, correct {}",
            plan.socket,
            port.flags()
        );
        let is_right = all.iter().any(|one| plan.accepts(one) || may_be_right(one));
        (!is_right).then_some(Remark { severity: Severity::Doubtful, text })
    }

    /// Returns a warning if the node's certificate does not name the host that it announces to
    /// clients, who would therefore refuse it.
    fn on_certificate(&self, port: PortSettings<'_>) -> Option<Remark> {
        let address = port.advertise.unwrap_or(port.listen);
        if means_loopback(address) || address.is_wildcard() {
            return None;
        }
        let (node, _) = tls::Node::load(self.tls_files.as_ref()?, None).ok()?;
        let host = address.host();
        let text = format!(
            "the certificate does not name {host}, so clients refuse this node at {address}. Issue \
             it with all of its hosts: kvnode certs node NAME {host} ..."
        );
        (!node.is_for_host(&host)).then_some(Remark { severity: Severity::Doubtful, text })
    }

    /// Returns a warning about announcing the loopback `address`, such as 127.0.0.1, to peers or
    /// clients, if a member is on another machine. `flags` names the flags to correct.
    fn on_loopback(&self, kind: PortKind, address: &Address, flags: &str) -> Option<Remark> {
        let (severity, caller) = match kind {
            PortKind::Http => return None, // it is often meant for a local proxy or browser
            PortKind::Peer => (Severity::CutOff, self.layout().elsewhere.as_deref()?),
            PortKind::Client => {
                self.layout().elsewhere.as_ref()?;
                (Severity::Doubtful, "clients")
            }
        };
        let text = format!(
            "{address} is a loopback address, so {caller} cannot connect to it from another \
             machine. Correct {flags}"
        );
        Some(Remark { severity, text })
    }

    /// Returns warnings about other members whose addresses do not resolve, or resolve to loopback
    /// although the cluster seems to span several machines.
    pub(crate) fn remarks_on_others(&self) -> Vec<Remark> {
        let others = &self.addresses.others;
        let own = self.addresses.announced_to_peers();
        let own_found = look_up_briefly(own).pop().flatten().and_then(Result::ok);
        let layout = self.layout();
        let is_spread =
            layout.elsewhere.is_some() || own_found.is_some_and(|all| !all.iter().any(is_loopback));
        let mut remarks = Vec::new();
        for ((name, address), outcome) in others.iter().zip(&layout.lookups) {
            let has_own_host = own.is_some_and(|own| own.host() == address.host());
            let text = match outcome {
                None => format!("the address of {name}: the lookup of {address} is slow or hangs"),
                Some(Err(error)) => format!("the address of {name}: {error}"),
                Some(Ok(all)) if is_spread && !has_own_host && all.iter().all(is_loopback) => {
                    format!(
                        "the address of {name}, {address}, is {} here, so {name} must run on this \
                         machine. Otherwise correct --cluster or /etc/hosts",
                        all[0].ip()
                    )
                }
                Some(Ok(_)) => continue,
            };
            remarks.push(Remark { severity: Severity::Doubtful, text });
        }
        remarks
    }

    fn layout(&self) -> &Layout {
        self.layout.get_or_init(|| {
            let others = &self.addresses.others;
            let lookups = look_up_briefly(others.iter().map(|(_, address)| address));
            let mut layout = Layout { lookups, ..Layout::default() };
            for ((name, _), outcome) in others.iter().zip(&layout.lookups) {
                let Some(Ok(all)) = outcome else {
                    layout.has_unresolved = true;
                    continue;
                };
                if all.iter().any(|one| is_loopback(one) || is_of_this_machine(one)) {
                    layout.has_local = true;
                } else {
                    layout.elsewhere.get_or_insert_with(|| name.clone());
                }
            }
            layout
        })
    }
}

/// Resolves `addresses` in parallel, and returns the outcomes in the same order. An outcome is
/// `None` if its lookup takes longer than `LOOKUP_MAX`.
fn look_up_briefly<'a>(addresses: impl IntoIterator<Item = &'a Address>) -> Vec<Lookup> {
    let deadline = Instant::now() + LOOKUP_MAX;
    let (sender, received) = channel();
    let mut outcomes = Vec::new();
    for (index, address) in addresses.into_iter().enumerate() {
        outcomes.push(address.literal().map(|socket| Ok(vec![socket])));
        if outcomes[index].is_none() {
            let sender = sender.clone();
            let address = address.clone();
            let lookup = move || drop(sender.send((index, tls::look_up_all(&address))));
            // Without a thread, the outcome stays unknown.
            let _ = std::thread::Builder::new().name("resolver".to_owned()).spawn(lookup);
        }
    }
    drop(sender);
    while let Ok((index, outcome)) =
        received.recv_timeout(deadline.saturating_duration_since(Instant::now()))
    {
        outcomes[index] = Some(outcome);
    }
    outcomes
}

/// Returns the wildcard IP address for listening on all interfaces: `::` if that also accepts IPv4,
/// and otherwise `0.0.0.0`. IPv6 is included even if no member is known to need it, because the
/// names of the other members may not resolve yet.
fn all_addresses() -> IpAddr {
    let is_dual_stack = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))
        .is_ok_and(|socket| getsockopt(&socket, sockopt::Ipv6V6Only) == Ok(false));
    if is_dual_stack { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() }
}

fn is_loopback(socket: &SocketAddr) -> bool {
    socket.ip().to_canonical().is_loopback()
}

/// Returns whether `address` is explicitly a loopback address, without a lookup: an IP address such
/// as 127.0.0.1, or a reserved name such as `localhost` or `ip6-localhost`.
fn means_loopback(address: &Address) -> bool {
    let is_reserved = |label: &str| {
        matches!(
            label,
            "localhost" | "localhost4" | "localhost6" | "ip6-localhost" | "ip6-loopback"
        )
    };
    match address.literal() {
        Some(socket) => is_loopback(&socket),
        None => address.host().to_ascii_lowercase().split('.').any(is_reserved),
    }
}

/// Returns whether the host of `address` is the name of this machine, with or without a domain.
fn is_host_name(address: &Address) -> bool {
    let short = |name: &str| name.split('.').next().map(str::to_ascii_lowercase);
    nix::sys::utsname::uname()
        .is_ok_and(|own| short(&own.nodename().to_string_lossy()) == short(&address.host()))
}

/// Returns whether this machine has the IP address of `socket`. Nothing is sent. Binding alone
/// would prove nothing, because the kernel may be set to allow any address.
fn is_of_this_machine(socket: &SocketAddr) -> bool {
    let mut any_port = *socket;
    any_port.set_port(0);
    UdpSocket::bind(any_port).and_then(|udp| udp.connect(udp.local_addr()?)).is_ok()
}
