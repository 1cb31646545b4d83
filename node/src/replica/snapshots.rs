pub(super) mod catch_up;
pub(super) mod incoming;
pub(super) mod receive;
pub(super) mod send;
pub(super) mod take;
