//! What leaders log about the wall clock, so that a question by time is refused if a clock was
//! wrong. These entries exist from level 7 on.

use raft::Index;

encoded! {
    /// A leader's observation of the wall time on which the members agree.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct ClockNote {
        /// Whether the members' clocks disagree, so that changes repeat the last wall time.
        pub is_disputed: bool,
        /// How far the wall time has jumped forward since the previous note, in milliseconds.
        pub jump_ms: i64,
        /// Whether the jump is known exactly. Otherwise the clock was set back by at least that
        /// much, while no node could measure it.
        pub is_measured: bool,
        /// The wall time of the last change of a key.
        pub last_change_ms: u64,
        /// The wall time at which the leader's machine has booted, if it can identify that boot.
        pub boot: Option<BootTime>,
    }

    /// The wall time minus the uptime of a machine. It changes only when the clock is set, so it
    /// shows a jump even to a process that was not running then.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct BootTime {
        /// The id of one boot of one machine.
        pub id: u64,
        /// The time of that boot, in milliseconds since 1970.
        pub wall_ms: i64,
    }

    /// A past period in which the wall clock may have differed from the present one.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct ClockPeriod {
        /// The log index of the note that has ended the period.
        pub end: Index,
        /// The wall time of the last change before the period.
        pub from_ms: u64,
        /// The time that the period's clock showed at its end.
        pub to_ms: u64,
        /// How far the period's clock was ahead of the present one, in milliseconds.
        pub ahead_ms: i64,
        /// By how much `ahead_ms` may be wrong. `u64::MAX`: by any amount.
        pub slack_ms: u64,
    }

    /// The beginning of a period of the wall clock that has not ended yet.
    #[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
    pub struct OpenPeriod {
        /// The log index of the note that has begun the period.
        pub start: Index,
        /// The wall time of the last change before the period.
        pub from_ms: u64,
    }
}
