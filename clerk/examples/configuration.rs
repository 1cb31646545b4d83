//! A service whose settings follow the keys under `config/`, while an operator changes them. The
//! argument names the nodes.

// Within kvraft's own workspace the enums are exhaustive. Your program needs the `_` arms.
#![allow(unreachable_patterns)]

use std::collections::BTreeMap;

use clerk::{ChangeKind, Clerk, ClerkError, Options, Update, WatchOptions};

fn main() -> Result<(), ClerkError> {
    let endpoints = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7117".into());
    let clerk = Clerk::new(endpoints.split(','), Options::default())?;
    deploy(&clerk, "db1", "5432")?;
    let mut plan = [("db2", "6432"), ("db3", "7432")].into_iter();

    let mut settings: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
    for update in clerk.watch(WatchOptions::prefix("config/")) {
        match update {
            Ok(Update::State { items, first, last, .. }) => {
                if first {
                    settings.clear();
                }
                settings.extend(items.into_iter().map(|item| (item.key, item.value)));
                if !last {
                    continue;
                }
            }
            Ok(Update::Changes { changes, .. }) => {
                for change in changes {
                    match change.kind {
                        ChangeKind::Put => drop(settings.insert(change.key, change.value)),
                        ChangeKind::Append => {
                            settings.entry(change.key).or_default().extend(change.value)
                        }
                        ChangeKind::Delete | ChangeKind::Expire => {
                            drop(settings.remove(&change.key))
                        }
                        other => eprintln!("ignoring a change of a newer kind: {other:?}"),
                    }
                }
            }
            Ok(_) => continue,
            // keep the settings until the cluster is back
            Err(ClerkError::NotDone { .. }) => continue,
            Err(error) => return Err(error),
        }
        let setting = |key: &str| {
            settings
                .get(key.as_bytes())
                .map(|value| String::from_utf8_lossy(value))
                .unwrap_or_default()
        };
        println!("connecting to {}:{}", setting("config/host"), setting("config/port"));

        let Some((host, port)) = plan.next() else { break };
        deploy(&clerk, host, port)?;
    }
    Ok(())
}

/// Changes host and port in one transaction, so that no service sees the new host with the old
/// port.
fn deploy(clerk: &Clerk, host: &str, port: &str) -> Result<(), ClerkError> {
    clerk.transaction(|keys| {
        keys.put("config/host", host);
        keys.put("config/port", port);
        Ok(())
    })
}
