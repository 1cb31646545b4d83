//! Tests of `chaos` with real processes: every fault has the effect of its name on the nodes and
//! clients, and nothing is left behind. One program, so that it is linked once.

mod applications; // faults of commands on client hosts
mod cleanup; // nothing is left after a kill at any moment
mod damage; // faults of processes and their files
mod deployed; // clusters that chaos did not start
mod disks; // block devices and power cuts
mod docs; // the examples of the documentation
mod doctor; // `chaos doctor`
mod failing; // faults that cannot be injected, recorded or healed
mod labs; // the labs' cases
mod lan; // machines with a deployed cluster
mod links; // faults of links
mod manual; // `chaos up`, `exec`, `status` and `down`
mod ordinary; // without root
mod run; // `chaos run`
mod services; // nodes that are systemd services
mod systems; // other systems than kvraft
mod time; // slow disks and wrong clocks
mod up; // a cluster for a test
