//! Tests of `init`: a new directory is either complete or counts as empty, and survives damage from
//! the start.

use data::{
    FakeDisk, Identity, IdentityError, InitError, InitialMember, Roster, Store, has_state, init,
    init_empty, read_identity, undo_init,
};
use raft::{ClusterId, Index, NodeId};

use crate::common::{
    Content, FIRST_SEGMENT, Log, SMALL, contents, first_entry, identity, new_disk, open, refused,
};

fn other() -> Identity {
    Identity { cluster_id: ClusterId(5), node: NodeId(9), ..identity() }
}

/// Starts the node, which must find no damage, and returns the number of its entries.
fn start(disk: &FakeDisk, case: &str) -> usize {
    let identity = read_identity(&mut disk.clone()).expect(case).expect(case);
    let (mut store, recovered) = Store::open(disk.clone(), &identity, SMALL).expect(case);
    assert_eq!(store.take_notices(), [], "{case}");
    recovered.entries.len()
}

#[test]
fn after_a_crash_during_init_the_directory_is_complete_or_init_can_be_repeated() {
    let whole = new_disk();
    let mut finished = 0;
    let mut redone = 0;
    for (steps, seed) in (0..whole.steps()).flat_map(|steps| (0..60).map(move |seed| (steps, seed)))
    {
        let mut disk = FakeDisk::new();
        let case = format!("step {steps}, seed {seed}");
        disk.stop_after(steps);
        init(&mut disk, &identity(), &first_entry()).expect_err("it was cut short");
        disk.crash(seed);
        let found = read_identity(&mut disk).expect(&case);
        // With other arguments, even: nothing of the first attempt is left.
        match (&found, init(&mut disk, &other(), &first_entry())) {
            (Some(_), Err(InitError::AlreadyInitialised)) => finished += 1,
            (None, Ok(())) => redone += 1,
            outcome => panic!("{case}: {outcome:?}"),
        }
        assert_eq!((start(&disk, &case), disk.files()), (1, whole.files()));
        // What was found may have been in the page cache only, but a start makes it durable.
        disk.crash_losing_all();
        assert_eq!(start(&disk, &case), 1);
        if found.is_some() {
            assert_eq!(open(&disk).expect(&case).1, Content::new());
        }
    }
    assert!(0 < finished && 100 < redone, "{finished} finished, {redone} redone");
}

#[test]
fn a_crash_while_reinitialising_a_directory_never_mixes_old_and_new_files() {
    let mut log = Log::new();
    while log.store.needs_prepare() {
        log.store.prepare_slice().unwrap();
    }
    log.store.close().unwrap();
    for (steps, seed) in (0..).flat_map(|steps| (0..30).map(move |seed| (steps, seed))) {
        let mut disk = log.disk.fork();
        let case = format!("step {steps}, seed {seed}");
        disk.stop_after(steps);
        if undo_init(&mut disk).is_ok() && init_empty(&mut disk, &other()).is_ok() {
            return assert!(20 < steps, "{case}");
        }
        disk.crash(seed);
        let found = read_identity(&mut disk).expect(&case);
        if found.is_none() {
            init_empty(&mut disk, &other()).expect(&case);
        }
        assert_eq!(start(&disk, &case), usize::from(found == Some(identity())), "{case}");
    }
}

#[test]
fn a_directory_that_has_lost_its_identity_is_not_taken_for_an_interrupted_init() {
    let mut disk = new_disk();
    disk.delete("identity");
    for path in ["identity.copy", FIRST_SEGMENT] {
        disk.delete(path);
        let before = contents(&disk);
        assert!(matches!(read_identity(&mut disk), Err(IdentityError::Missing)));
        assert!(init_empty(&mut disk, &other()).is_err() && contents(&disk) == before);
    }
}

#[test]
fn a_new_directory_survives_the_loss_of_any_file() {
    for path in new_disk().files() {
        let mut disk = new_disk();
        disk.delete(&path);
        assert_eq!(read_identity(&mut disk).unwrap(), Some(identity()));
        let (store, _) = Store::open(disk, &identity(), SMALL).unwrap();
        assert!(store.damage().unwrap().starts_with(&path));
        assert!(store.last_index() == Index(1) || store.promised().floor.is_some(), "{path}");
    }
}

#[test]
fn a_new_single_member_directory_refuses_to_open_without_its_log() {
    let own = InitialMember { id: NodeId(1), name: "n1".into(), peer_addr: "h1:7217".into() };
    let mut disk = FakeDisk::new();
    init(&mut disk, &Identity { members: vec![own], ..identity() }, &first_entry()).unwrap();
    disk.delete(FIRST_SEGMENT);
    refused(&disk);
}

#[test]
fn has_state_is_true_once_the_members_are_saved() {
    let mut log = Log::new();
    log.append(b"not formed yet");
    assert!(!has_state(&mut log.disk, &identity()).unwrap());
    log.store.set_roster(Roster { is_sole_voter: false, bytes: vec![1] });
    log.store.record_step().unwrap();
    assert!(has_state(&mut log.disk, &identity()).unwrap());
}

#[test]
fn initialising_and_opening_a_directory_take_a_fixed_small_number_of_syncs() {
    assert_eq!((new_disk().syncs(), Log::new().disk.syncs()), (11, 11 + 7));
}
