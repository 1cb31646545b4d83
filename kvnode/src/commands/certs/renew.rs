//! `kvnode certs renew`: reissues certificates with a new validity period, but with the same names,
//! purposes and private keys.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use rcgen::{ExtendedKeyUsagePurpose, KeyPair, PublicKeyData as _};
use tls::Certificate;

use super::revoked::{self, RevokedKeys};
use super::{Subject, ca_key, files_in, parse_key, sign};
use crate::exit::{Exit, Failure, OrExit, say, warn};

/// The file name prefixes of the node, client and server certificates that `kvnode certs` issues.
const KINDS: [&str; 3] = ["node-", "client-", "server-"];

/// The decision whether to renew one certificate.
enum Plan {
    Renew { subject: Subject, key: Box<KeyPair> },
    NotDue,
    Revoked,
}

/// Renews the certificates in `dir` that `names` lists, or all if `names` is empty. With `within`,
/// only those that expire within that time are renewed.
///
/// If a certificate cannot be renewed, the others still are, and the command fails at the end. A
/// revoked certificate is skipped with a warning, or counts as a failure if it is in `names`.
pub(super) fn renew(dir: &Path, names: &[String], within: Option<Duration>) -> Result<(), Failure> {
    let ca_key = ca_key(dir)?;
    let revoked = RevokedKeys::in_dir(dir)?;
    let cas = tls::certificates(&dir.join("ca.crt")).map_err(|it| Exit::Config.with_message(it))?;
    let cas: Vec<Certificate<'_>> = cas.iter().filter_map(|der| Certificate::parse(der)).collect();
    let mut errors = Vec::new();
    let mut has_renewed = false;
    for file in select(dir, names)? {
        match plan(dir, &file, within, &revoked, &cas) {
            Ok(Plan::Renew { subject, key }) => {
                let until = sign(dir, &file, &subject, &key, &ca_key)?;
                let all = dir.join(format!("{file}.pem"));
                let owner = subject.description();
                say(format_args!("renewed {} for {owner}, until {until}", all.display()));
                has_renewed = true;
            }
            Ok(Plan::NotDue) => {}
            Ok(Plan::Revoked) if names.is_empty() => warn(revoked::refusal(dir, &file)),
            Ok(Plan::Revoked) => errors.push(revoked::refusal(dir, &file)),
            Err(failure) => errors.push(format!("cannot renew {file}: {failure}")),
        }
    }
    if !errors.is_empty() {
        return Err(Exit::Config.with_message(errors.join("\n  ")));
    }
    if !has_renewed {
        say("no certificate is due; nothing was changed");
    }
    Ok(())
}

/// Returns the base names, such as `node-n1`, of the certificates to consider for renewal: `names`,
/// or all in `dir` if `names` is empty. Fails if one of `names` is not in `dir`.
fn select(dir: &Path, names: &[String]) -> Result<BTreeSet<String>, Failure> {
    let all: BTreeSet<String> = files_in(dir, &["crt", "pem"])?
        .iter()
        .filter_map(|path| Some(path.file_stem()?.to_str()?.to_owned()))
        .filter(|file| KINDS.iter().any(|kind| file.starts_with(kind)))
        .collect();
    if let Some(unknown) = names.iter().find(|name| !all.contains(*name)) {
        let known = if all.is_empty() { "none".to_owned() } else { Vec::from_iter(all).join(", ") };
        let message = format!("{} has no certificate {unknown}. It has: {known}", dir.display());
        return Err(Exit::Usage.with_message(message));
    }
    Ok(if names.is_empty() { all } else { names.iter().cloned().collect() })
}

/// Decides whether to renew the certificate `file`. Fails if it is due, but cannot be renewed.
fn plan(
    dir: &Path,
    file: &str,
    within: Option<Duration>,
    revoked: &RevokedKeys,
    cas: &[Certificate<'_>],
) -> Result<Plan, Failure> {
    let refuse = |why: &str| Exit::Config.with_message(why);
    let chain = tls::certificates(&dir.join(format!("{file}.crt")))
        .map_err(|error| Exit::Config.with_message(error))?;
    let old = Certificate::parse(&chain[0]).expect("`certificates` has checked it");
    if revoked.contains(old.public_key()) {
        return Ok(Plan::Revoked);
    }
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    let left = Duration::from_secs(old.expiry_s()).saturating_sub(now);
    if within.is_some_and(|within| within < left) {
        return Ok(Plan::NotDue);
    }
    // The revocation lists of a CA have gone with it.
    if !cas.iter().any(|ca| old.names_issuer(ca)) {
        return Err(refuse(
            "its CA is not in ca.crt, so it may have been revoked. Delete its files, and issue it \
             again if it is still needed",
        ));
    }
    if old.is_ca() || !old.has_only_plain_names() {
        return Err(refuse(
            "it is a CA, or has names that a renewal would drop, such as a URI or an organization. \
             Renew it with the tool that has made it",
        ));
    }
    revoked::check_lists_are_kept(dir, file)?;
    let path = dir.join(format!("{file}.key"));
    let pem = text::read_file(&path)
        .or_exit(Exit::Config, || format!("cannot read {}", path.display()))?;
    let key = parse_key(&path, &pem)?;
    if key.subject_public_key_info() != old.public_key() {
        return Err(refuse(&format!("{} belongs to another certificate", path.display())));
    }
    let name = old.user().ok().flatten().ok_or_else(|| refuse("it names no single owner"))?;
    let mut purposes = Vec::new();
    if old.is_for_servers() {
        purposes.push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    if old.is_for_clients() {
        purposes.push(ExtendedKeyUsagePurpose::ClientAuth);
    }
    // A certificate without purposes could be used for all.
    if purposes.is_empty() {
        return Err(refuse("it is neither for servers nor for clients"));
    }
    let subject = Subject {
        name: name.to_owned(),
        hosts: old.hosts(),
        purposes,
        is_node: old.is_marked_as_node(),
    };
    Ok(Plan::Renew { subject, key: Box::new(key) })
}
