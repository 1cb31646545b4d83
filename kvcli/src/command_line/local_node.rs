//! Finds the nodes that run on this machine as systemd services of the kvraft package, so that
//! `kvcli` can reach them when no endpoints are set.

use std::path::Path;

use cli::{Service, settings_file};
use toml::de::DeValue;

use crate::command_line::settings::DEFAULT_ENDPOINTS;
use crate::command_line::settings_files::SettingsFile;
use crate::command_line::sources::{Origin, Setting};

/// Returns client settings for the nodes that run as services on this machine: the addresses of all
/// of them, and the TLS files of the first. Returns `None` if there is no such node.
pub(crate) fn settings() -> Option<SettingsFile> {
    let services = Service::all();
    let first = services.first()?;
    let endpoints: Vec<Option<Setting>> = services.iter().map(endpoint).collect();
    let addresses: Vec<&str> =
        endpoints.iter().map(|one| one.as_ref().map_or(DEFAULT_ENDPOINTS, |it| &it.text)).collect();
    let text = addresses.join(",");
    let endpoints = endpoints.into_iter().flatten().next();
    let mut found = Vec::from_iter(endpoints.map(|one| Setting { key: "endpoints", text, ..one }));
    // Only root can read the node's key, so do without it if the node allows that.
    if setting(first, "insecure").is_none_or(|insecure| insecure.text != "true") {
        let separate = ["tls-ca", "tls-cert", "tls-key"].map(|key| setting(first, key));
        match setting(first, "tls") {
            Some(one) => found.push(one),
            None => found.extend(separate.into_iter().flatten()),
        }
    }
    Some(SettingsFile(found))
}

/// Returns the client address of a service's node, or `None` if it uses the default address.
fn endpoint(service: &Service) -> Option<Setting> {
    setting(service, "advertise-client").or_else(|| setting(service, "listen-client"))
}

/// Returns the setting `key` of a service's node, from its environment file or else from its
/// configuration file. Errors in these files are ignored, because `kvnode config check` reports
/// them.
fn setting(service: &Service, key: &'static str) -> Option<Setting> {
    let variable = format!("KVNODE_{}", key.to_uppercase().replace('-', "_"));
    let variables = service.variables().unwrap_or_default();
    let set = variables.into_iter().rfind(|(name, _)| *name == variable);
    if let Some((name, text)) = set.filter(|(_, text)| !text.is_empty()) {
        let origin = Origin::Variable(format!("{name} in {}", service.environment_file()));
        return Some(Setting { key, text, origin });
    }
    let file = service.config_file();
    let path = Path::new(&file);
    let convert = |_: &str, value: &DeValue<'_>, source: &str| {
        Ok(value.as_str().unwrap_or(source).to_owned())
    };
    let entry =
        settings_file::parse(path, &text::read_file(path).ok()?, convert).ok()?.remove(key)?;
    let origin = Origin::File { path: path.to_owned(), line: entry.line };
    Some(Setting { key, text: entry.value, origin })
}
