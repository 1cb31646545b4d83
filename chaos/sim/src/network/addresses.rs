//! The addresses of machines. A machine can get another one, also one that another machine had
//! before.

/// A machine's address, as the number in its host name. At the beginning n3 has address 3, or
/// `host3`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Address(usize);

impl Address {
    pub(crate) fn for_clients(self) -> String {
        format!("host{}:7117", self.0)
    }

    pub(crate) fn for_peers(self) -> String {
        format!("host{}:7217", self.0)
    }

    /// Parses the output of [`Address::for_clients`] or [`Address::for_peers`].
    pub(crate) fn parse(text: &str) -> Address {
        let host = text.split(':').next().and_then(|host| host.strip_prefix("host"));
        Address(host.and_then(|number| number.parse().ok()).expect("an address of this network"))
    }

    /// Returns the address with which a machine begins the run.
    pub(crate) fn first(machine: usize) -> Address {
        Address(machine + 1)
    }
}

/// A map from each address to the machine that has it, or had it last.
pub(crate) struct Addresses(Vec<usize>);

impl Addresses {
    pub(crate) fn new(machine_count: usize) -> Addresses {
        Addresses((0..machine_count).collect())
    }

    pub(crate) fn machine(&self, address: Address) -> usize {
        self.0[address.0 - 1]
    }

    /// Gives the machine an address that nobody had before.
    pub(crate) fn add(&mut self, machine: usize) -> Address {
        self.0.push(machine);
        Address(self.0.len())
    }

    /// Gives the machine the address of another one.
    pub(crate) fn give(&mut self, address: Address, machine: usize) {
        self.0[address.0 - 1] = machine;
    }
}
