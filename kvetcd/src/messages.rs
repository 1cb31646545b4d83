//! The requests and responses of etcd's v3 API, with the numbers and names that their fields have
//! on the wire. Fields that the gateway neither reads nor sets are left out.

pub(crate) mod json; // the JSON encoding
pub(crate) mod parts; // encodes a long response while it is sent

pub use json::Json;

/// Defines message structs with their protobuf and JSON encodings.
///
/// A field is `NAME [as NAME_IN_JSON]: TYPE = (ENCODING) [in ENUM]`. The fields that may be very
/// long follow the name of their message in brackets, each with its number.
macro_rules! messages {
    ($($(#[$doc:meta])* $name:ident $([$($long:ident $tag:literal),*])? {
        $($field:ident $(as $json:literal)?: $type:ty = $encoding:tt $(in $enum:ident)?,)*
    })*) => {$(
        $(#[$doc])*
        #[derive(Clone, PartialEq, prost::Message)]
        pub struct $name {
            $(#[prost $encoding] pub $field: $type,)*
        }

        impl parts::Response for $name {
            fn encoded_len(&self) -> usize {
                prost::Message::encoded_len(self)
            }

            fn encode(&self, format: parts::Format, out: &mut Vec<u8>) {
                format.encode(self, out);
            }

            fn take_long_field(&mut self) -> Option<parts::LongField> {
                None $($(.or_else(|| {
                    parts::LongField::take(&mut self.$long, stringify!($long), $tag)
                }))*)?
            }
        }

        impl Json for $name {
            fn read(value: &serde_json::Value, _: &[&str]) -> Result<$name, String> {
                Ok($name {$(
                    $field: json::read_field(
                        value, first!($($json,)? stringify!($field)), first!($($enum::NAMES,)? &[])
                    )?,
                )*})
            }

            fn write(&self, _: &[&str], out: &mut String) {
                out.push('{');
                $(
                    let name = first!($($json,)? stringify!($field));
                    json::write_field(&self.$field, name, first!($($enum::NAMES,)? &[]), out);
                )*
                out.push('}');
            }
        }
    )*};
}

macro_rules! first {
    ($first:expr $(, $other:expr)?) => {
        $first
    };
}

/// Defines protobuf enums with their names in JSON. The variants count from 0. A message has the
/// number, which may be an unknown one.
macro_rules! enums {
    ($($name:ident { $($variant:ident $json:literal),* })*) => {$(
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum $name { $($variant),* }

        impl $name {
            const NAMES: &[&str] = &[$($json),*];

            /// Returns the variant with this number.
            pub fn of(number: i32) -> Option<$name> {
                [$($name::$variant),*].into_iter().find(|variant| *variant as i32 == number)
            }
        }
    )*};
}

enums! {
    SortOrder { None "NONE", Ascend "ASCEND", Descend "DESCEND" }
    SortTarget { Key "KEY", Version "VERSION", Create "CREATE", Mod "MOD", Value "VALUE" }
    CompareResult { Equal "EQUAL", Greater "GREATER", Less "LESS", NotEqual "NOT_EQUAL" }
    CompareTarget { Version "VERSION", Create "CREATE", Mod "MOD", Value "VALUE", Lease "LEASE" }
    Filter { NoPut "NOPUT", NoDelete "NODELETE" }
    EventKind { Put "PUT", Delete "DELETE" }
    AlarmAction { Get "GET", Activate "ACTIVATE", Deactivate "DEACTIVATE" }
    Alarm { None "NONE", NoSpace "NOSPACE", Corrupt "CORRUPT" }
    Health {
        Unknown "UNKNOWN", Serving "SERVING", NotServing "NOT_SERVING",
        ServiceUnknown "SERVICE_UNKNOWN"
    }
}

messages! {
    ResponseHeader {
        cluster_id: u64 = (uint64, tag = 1),
        member_id: u64 = (uint64, tag = 2),
        revision: i64 = (int64, tag = 3),
        raft_term: u64 = (uint64, tag = 4),
    }
    KeyValue {
        key: Vec<u8> = (bytes, tag = 1),
        create_revision: i64 = (int64, tag = 2),
        mod_revision: i64 = (int64, tag = 3),
        version: i64 = (int64, tag = 4),
        value: Vec<u8> = (bytes, tag = 5),
        lease: i64 = (int64, tag = 6),
    }
    /// The response of every gRPC call that returns only a header.
    HeaderResponse {
        header: Option<ResponseHeader> = (message, tag = 1),
    }

    RangeRequest {
        key: Vec<u8> = (bytes, tag = 1),
        range_end: Vec<u8> = (bytes, tag = 2),
        limit: i64 = (int64, tag = 3),
        revision: i64 = (int64, tag = 4),
        sort_order: i32 = (int32, tag = 5) in SortOrder,
        sort_target: i32 = (int32, tag = 6) in SortTarget,
        serializable: bool = (bool, tag = 7),
        keys_only: bool = (bool, tag = 8),
        count_only: bool = (bool, tag = 9),
        min_mod_revision: i64 = (int64, tag = 10),
        max_mod_revision: i64 = (int64, tag = 11),
        min_create_revision: i64 = (int64, tag = 12),
        max_create_revision: i64 = (int64, tag = 13),
    }
    RangeResponse [kvs 2] {
        header: Option<ResponseHeader> = (message, tag = 1),
        kvs: Vec<KeyValue> = (message, repeated, tag = 2),
        more: bool = (bool, tag = 3),
        count: i64 = (int64, tag = 4),
    }
    RangeStreamResponse [range_response 1] {
        range_response: Option<RangeResponse> = (message, tag = 1),
    }
    PutRequest {
        key: Vec<u8> = (bytes, tag = 1),
        value: Vec<u8> = (bytes, tag = 2),
        lease: i64 = (int64, tag = 3),
        prev_kv: bool = (bool, tag = 4),
        ignore_value: bool = (bool, tag = 5),
        ignore_lease: bool = (bool, tag = 6),
    }
    PutResponse {
        header: Option<ResponseHeader> = (message, tag = 1),
        prev_kv: Option<KeyValue> = (message, tag = 2),
    }
    DeleteRangeRequest {
        key: Vec<u8> = (bytes, tag = 1),
        range_end: Vec<u8> = (bytes, tag = 2),
        prev_kv: bool = (bool, tag = 3),
    }
    DeleteRangeResponse [prev_kvs 3] {
        header: Option<ResponseHeader> = (message, tag = 1),
        deleted: i64 = (int64, tag = 2),
        prev_kvs: Vec<KeyValue> = (message, repeated, tag = 3),
    }
    CompactionRequest {
        revision: i64 = (int64, tag = 1),
    }

    TxnRequest {
        compare: Vec<Compare> = (message, repeated, tag = 1),
        success: Vec<RequestOp> = (message, repeated, tag = 2),
        failure: Vec<RequestOp> = (message, repeated, tag = 3),
    }
    TxnResponse [responses 3] {
        header: Option<ResponseHeader> = (message, tag = 1),
        succeeded: bool = (bool, tag = 2),
        responses: Vec<ResponseOp> = (message, repeated, tag = 3),
    }
    /// A condition of a transaction. `target` says which of the operands counts.
    Compare {
        result: i32 = (int32, tag = 1) in CompareResult,
        target: i32 = (int32, tag = 2) in CompareTarget,
        key: Vec<u8> = (bytes, tag = 3),
        version: i64 = (int64, tag = 4),
        create_revision: i64 = (int64, tag = 5),
        mod_revision: i64 = (int64, tag = 6),
        value: Vec<u8> = (bytes, tag = 7),
        lease: i64 = (int64, tag = 8),
        range_end: Vec<u8> = (bytes, tag = 64),
    }
    /// An operation of a transaction. Exactly one field is present.
    RequestOp {
        request_range: Option<Box<RangeRequest>> = (message, boxed, tag = 1),
        request_put: Option<Box<PutRequest>> = (message, boxed, tag = 2),
        request_delete_range: Option<Box<DeleteRangeRequest>> = (message, boxed, tag = 3),
        request_txn: Option<Box<TxnRequest>> = (message, boxed, tag = 4),
    }
    /// The result of an operation of a transaction. Exactly one field is present.
    ResponseOp [response_range 1, response_delete_range 3, response_txn 4] {
        response_range: Option<RangeResponse> = (message, tag = 1),
        response_put: Option<PutResponse> = (message, tag = 2),
        response_delete_range: Option<DeleteRangeResponse> = (message, tag = 3),
        response_txn: Option<TxnResponse> = (message, tag = 4),
    }
    /// A request on a watch stream. Exactly one field is present.
    WatchRequest {
        create_request: Option<WatchCreateRequest> = (message, tag = 1),
        cancel_request: Option<WatchCancelRequest> = (message, tag = 2),
        progress_request: Option<()> = (message, tag = 3),
    }
    WatchCreateRequest {
        key: Vec<u8> = (bytes, tag = 1),
        range_end: Vec<u8> = (bytes, tag = 2),
        start_revision: i64 = (int64, tag = 3),
        progress_notify: bool = (bool, tag = 4),
        filters: Vec<i32> = (int32, repeated, tag = 5) in Filter,
        prev_kv: bool = (bool, tag = 6),
        watch_id: i64 = (int64, tag = 7),
        fragment: bool = (bool, tag = 8),
    }
    WatchCancelRequest {
        watch_id: i64 = (int64, tag = 1),
    }
    WatchResponse [events 11] {
        header: Option<ResponseHeader> = (message, tag = 1),
        watch_id: i64 = (int64, tag = 2),
        created: bool = (bool, tag = 3),
        canceled: bool = (bool, tag = 4),
        compact_revision: i64 = (int64, tag = 5),
        cancel_reason: String = (string, tag = 6),
        fragment: bool = (bool, tag = 7),
        events: Vec<Event> = (message, repeated, tag = 11),
    }
    Event {
        kind as "type": i32 = (int32, tag = 1) in EventKind,
        kv: Option<KeyValue> = (message, tag = 2),
        prev_kv: Option<KeyValue> = (message, tag = 3),
    }

    LeaseGrantRequest {
        ttl as "TTL": i64 = (int64, tag = 1),
        id as "ID": i64 = (int64, tag = 2),
    }
    /// A lease id. It serves as the request to revoke or renew a lease, and as an item in the list
    /// of leases.
    Lease {
        id as "ID": i64 = (int64, tag = 1),
    }
    LeaseTimeToLiveRequest {
        id as "ID": i64 = (int64, tag = 1),
        keys: bool = (bool, tag = 2),
    }
    /// The response to a request that grants or renews a lease.
    LeaseResponse {
        header: Option<ResponseHeader> = (message, tag = 1),
        id as "ID": i64 = (int64, tag = 2),
        ttl as "TTL": i64 = (int64, tag = 3),
    }
    LeaseTimeToLiveResponse {
        header: Option<ResponseHeader> = (message, tag = 1),
        id as "ID": i64 = (int64, tag = 2),
        ttl as "TTL": i64 = (int64, tag = 3),
        granted_ttl as "grantedTTL": i64 = (int64, tag = 4),
        keys: Vec<Vec<u8>> = (bytes, repeated, tag = 5),
    }
    LeaseLeasesResponse {
        header: Option<ResponseHeader> = (message, tag = 1),
        leases: Vec<Lease> = (message, repeated, tag = 2),
    }

    LockRequest {
        name: Vec<u8> = (bytes, tag = 1),
        lease: i64 = (int64, tag = 2),
    }
    LockResponse {
        header: Option<ResponseHeader> = (message, tag = 1),
        key: Vec<u8> = (bytes, tag = 2),
    }
    UnlockRequest {
        key: Vec<u8> = (bytes, tag = 1),
    }
    CampaignRequest {
        name: Vec<u8> = (bytes, tag = 1),
        lease: i64 = (int64, tag = 2),
        value: Vec<u8> = (bytes, tag = 3),
    }
    CampaignResponse {
        header: Option<ResponseHeader> = (message, tag = 1),
        leader: Option<LeaderKey> = (message, tag = 2),
    }
    LeaderKey {
        name: Vec<u8> = (bytes, tag = 1),
        key: Vec<u8> = (bytes, tag = 2),
        rev: i64 = (int64, tag = 3),
        lease: i64 = (int64, tag = 4),
    }
    LeaderRequest {
        name: Vec<u8> = (bytes, tag = 1),
    }
    LeaderResponse {
        header: Option<ResponseHeader> = (message, tag = 1),
        kv: Option<KeyValue> = (message, tag = 2),
    }
    ProclaimRequest {
        leader: Option<LeaderKey> = (message, tag = 1),
        value: Vec<u8> = (bytes, tag = 2),
    }
    ResignRequest {
        leader: Option<LeaderKey> = (message, tag = 1),
    }

    Member {
        id as "ID": u64 = (uint64, tag = 1),
        name: String = (string, tag = 2),
        peer_urls as "peerURLs": Vec<String> = (string, repeated, tag = 3),
        client_urls as "clientURLs": Vec<String> = (string, repeated, tag = 4),
    }
    MemberListResponse {
        header: Option<ResponseHeader> = (message, tag = 1),
        members: Vec<Member> = (message, repeated, tag = 2),
    }
    StatusResponse {
        header: Option<ResponseHeader> = (message, tag = 1),
        version: String = (string, tag = 2),
        db_size as "dbSize": i64 = (int64, tag = 3),
        leader: u64 = (uint64, tag = 4),
        raft_index as "raftIndex": u64 = (uint64, tag = 5),
        raft_term as "raftTerm": u64 = (uint64, tag = 6),
        raft_applied_index as "raftAppliedIndex": u64 = (uint64, tag = 7),
        errors: Vec<String> = (string, repeated, tag = 8),
        db_size_in_use as "dbSizeInUse": i64 = (int64, tag = 9),
    }
    AlarmRequest {
        action: i32 = (int32, tag = 1) in AlarmAction,
        alarm: i32 = (int32, tag = 3) in Alarm,
    }
    AlarmMember {
        member_id as "memberID": u64 = (uint64, tag = 1),
        alarm: i32 = (int32, tag = 2) in Alarm,
    }
    AlarmResponse {
        header: Option<ResponseHeader> = (message, tag = 1),
        alarms: Vec<AlarmMember> = (message, repeated, tag = 2),
    }
    SnapshotResponse {
        header: Option<ResponseHeader> = (message, tag = 1),
        remaining_bytes: u64 = (uint64, tag = 2),
        blob: Vec<u8> = (bytes, tag = 3),
    }
    HealthCheckRequest {
        service: String = (string, tag = 1),
    }
    HealthCheckResponse {
        status: i32 = (int32, tag = 1) in Health,
    }

    AuthenticateRequest {
        name: String = (string, tag = 1),
        password: String = (string, tag = 2),
    }
    AuthenticateResponse {
        header: Option<ResponseHeader> = (message, tag = 1),
        token: String = (string, tag = 2),
    }
    AuthStatusResponse {
        header: Option<ResponseHeader> = (message, tag = 1),
        enabled: bool = (bool, tag = 2),
    }
}
