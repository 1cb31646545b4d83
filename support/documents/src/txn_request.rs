//! Parses a transaction: `{"checks": [...], "writes": [...], "else": [...]}`.
//!
//! Nodes run this parser on untrusted input. The format is not recursive, and excess list items are
//! skipped, so time and memory grow only with the length of the input.

use std::collections::BTreeSet;
use std::fmt;

use raft::Index;
use serde::de::{IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use wire::limits::KEYS_MAX;
use wire::{
    Condition, NewLease, Op, OwnedOp, RangeRead, RejectedReason, Step, TxnBuilder, Write,
    prefix_end,
};

use crate::bytes;
use crate::lease::GivenLease;

/// The length in bytes to which an error message of the JSON parser is shortened. Such a message
/// may quote any amount of the input.
const MESSAGE_LEN_MAX: usize = 300;

/// A parsed and validated transaction, with the keys that are needed to report which check or write
/// has failed.
#[derive(Debug)]
pub struct TxnRequest {
    pub op: OwnedOp,
    /// The key of each check, without the namespace.
    pub check_keys: Vec<Vec<u8>>,
    /// The key or prefix of each step in `writes`, without the namespace.
    pub write_keys: Vec<Vec<u8>>,
    pub has_else: bool,
}

/// Why a document is not a valid transaction.
#[derive(PartialEq, Eq, Debug)]
pub enum TxnError {
    /// The document is not valid JSON or does not describe a transaction. The message says why, and
    /// where if it can.
    Malformed(String),
    /// The document is well-formed, but a node would reject it for `reason`. `place` names the
    /// offending item, such as `writes[2]`.
    Rejected { place: String, reason: RejectedReason },
}

impl TxnRequest {
    /// Parses a transaction, and puts `namespace` in front of each key and prefix.
    ///
    /// # Errors
    ///
    /// Fails if the document is malformed or empty, or exceeds a limit.
    pub fn parse(input: &[u8], namespace: &[u8]) -> Result<TxnRequest, TxnError> {
        let input = text::decode(input).map_err(|error| TxnError::Malformed(error.to_string()))?;
        let Document { checks, writes, otherwise } = serde_json::from_str(&input)?;
        if checks.0.is_empty() && writes.0.is_empty() {
            return Err("the transaction is empty: it has neither checks nor writes".into());
        }
        let mut builder = TxnBuilder::default();
        let check_keys = checks.map("checks", |check| check.add_to(&mut builder, namespace))?;
        let write_keys = writes.translate("writes", namespace, |step| builder.then(step))?;
        let else_keys = otherwise.translate("else", namespace, |step| builder.otherwise(step))?;
        let op = builder.build();
        op.validate().map_err(|reason| TxnError::from(reason).at("the transaction".to_owned()))?;
        Ok(TxnRequest { op, check_keys, write_keys, has_else: !else_keys.is_empty() })
    }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "an object with checks, writes and else")]
struct Document {
    checks: List<CheckDocument>,
    writes: List<StepDocument>,
    #[serde(rename = "else")]
    otherwise: List<StepDocument>,
}

/// A check of a transaction in JSON: a key and exactly one condition.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a check, which is an object")]
struct CheckDocument {
    key: Option<String>,
    key_b64: Option<String>,
    /// If `true`, the key must not exist. `false` is ignored.
    absent: Option<bool>,
    /// If `true`, the key must exist. `false` is ignored.
    exists: Option<bool>,
    version: Option<u64>,
    value: Option<String>,
    value_b64: Option<String>,
    unchanged_since: Option<u64>,
    /// The fencing token that a current holder of the lock must have. The check's key is the name
    /// of the lock.
    locked_by: Option<u64>,
}

impl CheckDocument {
    /// Adds this check to `builder`, with `namespace` in front of its key. Returns the key without
    /// the namespace.
    fn add_to(self, builder: &mut TxnBuilder, namespace: &[u8]) -> Result<Vec<u8>, TxnError> {
        let key = bytes("key", self.key, self.key_b64)?;
        let value = optional_bytes("value", self.value, self.value_b64)?;
        let conditions = [
            self.absent.filter(|absent| *absent).map(|_| Condition::Absent),
            self.exists.filter(|exists| *exists).map(|_| Condition::Present),
            self.version.map(Condition::Version),
            value.as_deref().map(Condition::Value),
            self.unchanged_since.map(|position| Condition::UnchangedSince(Index(position))),
            self.locked_by.map(|token| Condition::Locked(Index(token))),
        ];
        let mut given = conditions.into_iter().flatten();
        let (Some(condition), None) = (given.next(), given.next()) else {
            return Err("expected one condition: absent or exists, which are true, version, \
                        value, unchanged_since or locked_by"
                .into());
        };
        builder.check(&stored("key", namespace, &key)?, condition);
        Ok(key)
    }
}

/// A step of a transaction in JSON: a write or a read. Which fields are allowed depends on `op`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a write or a read, which is an object")]
struct StepDocument {
    op: Operation,
    key: Option<String>,
    key_b64: Option<String>,
    prefix: Option<String>,
    prefix_b64: Option<String>,
    value: Option<String>,
    value_b64: Option<String>,
    amount: Option<i64>,
    limit: Option<u64>,
    ttl_ms: Option<u64>,
    #[serde(alias = "lease_id")]
    lease: Option<GivenLease>,
}

#[derive(Deserialize, PartialEq, Eq, Clone, Copy)]
#[serde(rename_all = "lowercase")]
enum Operation {
    Put,
    Append,
    Delete,
    Incr,
    Get,
    Scan,
}

impl StepDocument {
    /// Converts this JSON step to a [`Step`] within `namespace`, and passes it to `add`. Returns
    /// its key or prefix without the namespace.
    fn translate(
        self,
        namespace: &[u8],
        add: impl FnOnce(&Step<'_>) -> Result<(), RejectedReason>,
    ) -> Result<Vec<u8>, TxnError> {
        self.check_fields()?;
        let is_range = self.op == Operation::Scan || self.has_prefix();
        let (field, name) = match is_range {
            true => ("prefix", bytes("prefix", self.prefix, self.prefix_b64)?),
            false => ("key", bytes("key", self.key, self.key_b64)?),
        };
        // A delete gets no empty prefix, because that may come from an unset variable.
        let key = &match self.op {
            Operation::Scan if name.is_empty() => namespace.to_vec(),
            _ => stored(field, namespace, &name)?,
        };
        let end = prefix_end(key);
        let value = &match self.op {
            Operation::Put | Operation::Append => bytes("value", self.value, self.value_b64)?,
            _ => Vec::new(),
        };
        let own_lease = self.ttl_ms.map(|ttl_ms| NewLease::Ttl { ttl_ms });
        let lease = own_lease.or(self.lease.map(|lease| lease.0.into()));
        let write = |write| Step::Write { key, write };
        add(&match self.op {
            Operation::Put => write(Write::Put { lease, value }),
            Operation::Append => write(Write::Append { value }),
            Operation::Incr => write(Write::Incr { amount: self.amount.unwrap_or(1) }),
            Operation::Delete if is_range => Step::DeleteRange { from: key, to: end.as_deref() },
            Operation::Delete => write(Write::Delete),
            Operation::Get => Step::Read(RangeRead::key(key)),
            Operation::Scan => {
                Step::Read(RangeRead { limit: self.limit, ..RangeRead::prefix(key) })
            }
        })?;
        Ok(name)
    }

    fn has_prefix(&self) -> bool {
        self.prefix.is_some() || self.prefix_b64.is_some()
    }

    /// Fails if the step has a field that its `op` does not allow, or two that exclude each other.
    fn check_fields(&self) -> Result<(), &'static str> {
        use Operation::{Append, Delete, Incr, Put, Scan};
        let op = self.op;
        let has_key = self.key.is_some() || self.key_b64.is_some();
        let has_value = self.value.is_some() || self.value_b64.is_some();
        let lease_count = u8::from(self.ttl_ms.is_some()) + u8::from(self.lease.is_some());
        if has_value && !matches!(op, Put | Append) || self.amount.is_some() && op != Incr {
            Err("put and append have a value, and incr has an amount")
        } else if lease_count > u8::from(op == Put) {
            Err("only put has a lease, and then either ttl_ms or lease")
        } else if self.has_prefix() && (has_key || !matches!(op, Scan | Delete)) {
            Err("only scan and delete have a prefix, and then no key")
        } else if self.limit.is_some() && op != Scan {
            Err("only scan has a limit")
        } else {
            Ok(())
        }
    }
}

/// Returns `key` with `namespace` in front, as the cluster stores it. Fails if `key` is empty or
/// the result is too long; the message calls it `field`, which is "key" or "prefix".
fn stored(field: &str, namespace: &[u8], key: &[u8]) -> Result<Vec<u8>, String> {
    let stored = [namespace, key].concat();
    if key.is_empty() {
        Err(format!("the {field} is empty"))
    } else if wire::validate_key(&stored).is_err() {
        Err(format!("the {field} is longer than {} bytes", wire::limits::KEY_LEN_MAX))
    } else {
        Ok(stored)
    }
}

fn optional_bytes(
    name: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Option<Vec<u8>>, String> {
    (text.is_some() || base64.is_some()).then(|| bytes(name, text, base64)).transpose()
}

/// A JSON array of which at most `KEYS_MAX + 1` items are kept, enough to tell that it is too long.
/// This bounds memory, since three bytes of input can become a parsed item of some two hundred.
struct List<T>(Vec<T>);

impl<T> List<T> {
    /// Converts each item with `convert`. Fails if the list is too long or a conversion fails; the
    /// error names the item as `name[index]`.
    fn map<U>(
        self,
        name: &str,
        mut convert: impl FnMut(T) -> Result<U, TxnError>,
    ) -> Result<Vec<U>, TxnError> {
        let at = |number, error: TxnError| error.at(format!("{name}[{number}]"));
        if self.0.len() > KEYS_MAX {
            return Err(at(KEYS_MAX, RejectedReason::TooLarge.into()));
        }
        let items = self.0.into_iter().enumerate();
        items.map(|(number, item)| convert(item).map_err(|error| at(number, error))).collect()
    }
}

impl List<StepDocument> {
    /// Validates each step of the list called `name`, and passes it to `add` with `namespace`
    /// applied. Returns each step's key or prefix without the namespace.
    fn translate(
        self,
        name: &str,
        namespace: &[u8],
        mut add: impl FnMut(&Step<'_>),
    ) -> Result<Vec<Vec<u8>>, TxnError> {
        let mut written = BTreeSet::new();
        self.map(name, |document| {
            document.translate(namespace, |step| {
                if let Step::Write { key, write } = *step {
                    Op::Key { key, only_if: None, write }.validate()?;
                    if !written.insert(key.to_vec()) {
                        return Err(RejectedReason::KeyWrittenTwice);
                    }
                }
                add(step);
                Ok(())
            })
        })
    }
}

impl<T> Default for List<T> {
    fn default() -> Self {
        List(Vec::new())
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for List<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(List::default())
    }
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for List<T> {
    type Value = List<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<List<T>, A::Error> {
        while self.0.len() <= KEYS_MAX {
            let Some(item) = items.next_element()? else { return Ok(self) };
            self.0.push(item);
        }
        IgnoredAny.visit_seq(items)?;
        Ok(self)
    }
}

impl TxnError {
    fn at(self, place: String) -> TxnError {
        match self {
            TxnError::Malformed(why) => TxnError::Malformed(format!("{place}: {why}")),
            TxnError::Rejected { reason, .. } => TxnError::Rejected { place, reason },
        }
    }
}

impl From<String> for TxnError {
    fn from(why: String) -> TxnError {
        TxnError::Malformed(why)
    }
}

impl From<&str> for TxnError {
    fn from(why: &str) -> TxnError {
        why.to_owned().into()
    }
}

impl From<RejectedReason> for TxnError {
    fn from(reason: RejectedReason) -> TxnError {
        TxnError::Rejected { place: String::new(), reason }
    }
}

impl From<serde_json::Error> for TxnError {
    fn from(error: serde_json::Error) -> TxnError {
        let mut message = error.to_string();
        if message.len() > MESSAGE_LEN_MAX {
            // The end says what was expected, and where.
            let start = message.floor_char_boundary(MESSAGE_LEN_MAX / 2);
            let end = message.ceil_char_boundary(message.len() - MESSAGE_LEN_MAX / 2);
            message.replace_range(start..end, "...");
        }
        message.into()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use wire::{Compare, LeaseId, Txn};

    use super::*;

    fn parse(document: &Value) -> Result<OwnedOp, TxnError> {
        TxnRequest::parse(document.to_string().as_bytes(), b"n/").map(|request| request.op)
    }

    fn message(input: &str) -> String {
        match TxnRequest::parse(input.as_bytes(), b"") {
            Err(TxnError::Malformed(message)) => message,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_writes_and_else_lists_may_both_contain_reads_and_write_the_same_key() {
        let document = json!({
            "checks": [{"key": "a", "absent": true}],
            "writes": [
                {"op": "delete", "key": "a"},
                {"op": "delete", "prefix": "b"},
                {"op": "scan", "prefix": "", "limit": 3},
            ],
            "else": [{"op": "get", "key": "a"}, {"op": "delete", "key": "a"}],
        });
        let delete = Step::Write { key: b"n/a", write: Write::Delete };
        let expected = Txn {
            compares: vec![Compare::Key { key: b"n/a", condition: Condition::Absent }],
            then: vec![
                delete.clone(),
                Step::DeleteRange { from: b"n/b", to: Some(b"n/c") },
                Step::Read(RangeRead { limit: Some(3), ..RangeRead::prefix("n/") }),
            ],
            otherwise: vec![Step::Read(RangeRead::key("n/a")), delete],
        };
        assert_eq!(parse(&document), Ok((&expected).into()));
    }

    #[test]
    fn a_lease_id_too_large_for_a_double_is_printed_as_a_string_and_parsed_back_unchanged() {
        let lease = LeaseId(((1 << 60) + 1).try_into().unwrap());
        let id = json!(crate::LeaseFields::from(lease))["lease_id"].take();
        assert_eq!(id, "1152921504606846977");
        let op = parse(&json!({"writes": [{"op": "put", "key": "k", "value": "", "lease": id}]}));
        assert_eq!(op.unwrap().borrow().unwrap().decoded().leases(), [lease].into());
    }

    #[test]
    fn a_step_with_the_wrong_fields_is_refused_with_its_list_and_index() {
        for (step, why) in [
            (json!({"op": "delete", "prefix": ""}), "the prefix is empty"),
            (json!({"op": "delete", "prefix": "a", "key": "a"}), "only scan and delete"),
            (json!({"op": "get", "prefix": "a"}), "only scan and delete"),
            (json!({"op": "delete", "prefix": "a", "limit": 1}), "only scan has a limit"),
            (json!({"op": "scan", "key": "a"}), "neither prefix nor"),
            (json!({"op": "put", "key": "a", "value": "", "ttl_ms": 500, "lease": 1}), "only put"),
        ] {
            let document = json!({"checks": [{"key": "a", "exists": true}], "else": [step]});
            let message = message(&document.to_string());
            assert!(message.starts_with(&format!("else[0]: {why}")), "{message}");
        }
    }

    #[test]
    fn a_step_that_a_node_would_reject_is_refused_with_its_index_and_the_reason() {
        let delete = json!({"op": "delete", "key": "k"});
        let short_lived = json!({"op": "put", "key": "k", "value": "", "ttl_ms": 1});
        for (writes, place, reason) in [
            (vec![short_lived], "writes[0]", RejectedReason::Ttl),
            (vec![delete.clone(); 2], "writes[1]", RejectedReason::KeyWrittenTwice),
            (vec![delete; 2000], "writes[1024]", RejectedReason::TooLarge),
        ] {
            let expected = TxnError::Rejected { place: place.to_owned(), reason };
            assert_eq!(parse(&json!({"writes": writes})), Err(expected));
        }
    }

    #[test]
    fn deeply_nested_or_very_long_invalid_json_gets_a_short_error_with_line_and_column() {
        for start in ["", r#"{"checks":"#, r#"{"writes":[{"lease":"#] {
            for rest in ["[".repeat(100_000), format!("\"{}\"", "é".repeat(100_000))] {
                let message = message(&format!("{start}{rest}"));
                assert!(message.len() < 400 && message.contains("at line 1 column"), "{message}");
            }
        }
    }

    #[test]
    fn parsing_an_overlong_list_keeps_only_one_item_beyond_the_limit() {
        let list: List<u8> = serde_json::from_str(&json!(vec![0; 5000]).to_string()).unwrap();
        assert_eq!(list.0.len(), KEYS_MAX + 1);
    }
}
