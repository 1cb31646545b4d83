//! The paths and commands of a node that runs as the systemd service `kvnode@NAME`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;

const UNIT: &str = "/usr/lib/systemd/system/kvnode@.service";

/// An instance of the systemd unit `kvnode@.service`. Its name is usually that of the member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Service(pub String);

impl Service {
    /// The parent of all instances' data directories, which belongs to the services' user.
    pub const STATE_DIR: &str = "/var/lib/kvnode";

    /// Returns the service on this machine that has this data directory or configuration file.
    pub fn of(path: &Path) -> Option<Service> {
        let path = std::path::absolute(path).ok()?;
        let service = Service(path.file_name()?.to_str()?.trim_end_matches(".toml").to_owned());
        let is_own = path == service.data_dir() || path == service.config_file();
        (is_own && Path::new(UNIT).exists()).then_some(service)
    }

    /// Returns this machine's services that have a settings file in `/etc/kvnode` and a data
    /// directory, sorted by name. A data directory that this user may not look up is assumed to
    /// exist.
    pub fn all() -> Vec<Service> {
        let files = Path::new("/etc/kvnode").read_dir().into_iter().flatten().flatten();
        let names: BTreeSet<String> = files
            .filter_map(|file| file.file_name().into_string().ok())
            .filter(|file| file != "backup.env") // it belongs to the backup timer
            .filter_map(|file| {
                Some(file.strip_suffix(".toml").or(file.strip_suffix(".env"))?.into())
            })
            .collect();
        // Only root and the services' user can tell whether the directory exists.
        let has_started = |it: &Service| Path::new(&it.data_dir()).try_exists().unwrap_or(true);
        names.into_iter().map(Service).filter(has_started).collect()
    }

    /// Returns the `KVNODE_` variables in the environment file of this service.
    ///
    /// # Errors
    ///
    /// If that file is missing or cannot be read, and `InvalidData` if systemd would misread it.
    pub fn variables(&self) -> io::Result<Vec<(String, String)>> {
        let file = File::open(self.environment_file())?;
        checked_variables(&text::read_bytes(file, text::FILE_LEN_MAX)?)
    }

    pub fn data_dir(&self) -> String {
        format!("{}/{}", Service::STATE_DIR, self.0)
    }

    pub fn config_file(&self) -> String {
        format!("/etc/kvnode/{}.toml", self.0)
    }

    pub fn environment_file(&self) -> String {
        format!("/etc/kvnode/{}.env", self.0)
    }

    pub fn systemctl(&self, verb: &str) -> String {
        format!("systemctl {verb} kvnode@{}", self.0)
    }

    /// Adapts an instruction for the operator to this systemd service: for example, `kvnode run`
    /// becomes `systemctl start`. A step is `TEXT: COMMAND`, in which `DIR` stands for the data
    /// directory.
    pub fn advice(&self, step: &str) -> String {
        let Some((text, command)) = step.rsplit_once(": ") else { return step.to_owned() };
        let file = self.config_file();
        let dir = format!(" {}", self.data_dir());
        match command.split(' ').collect::<Vec<_>>()[..] {
            ["kvnode", "run", "--data-dir", "DIR"] => {
                format!("{text}: {}", self.systemctl("start"))
            }
            ["kvnode", "run", "--data-dir", _] => format!("{text}: systemctl start kvnode.target"),
            ["kvnode", "run", flag, value] => {
                let key = flag.trim_start_matches('-');
                let restart = self.systemctl("restart");
                format!("{text} ({key} = \"{value}\" in {file}): {restart}")
            }
            ["kvnode", "config", _] => format!("{step} --config {file}"),
            _ => step.replace(" DIR", &dir),
        }
    }
}

/// Returns the variables of an environment file. It is systemd that gives them to the node, and
/// systemd decodes nothing. So the file is refused if its bytes mean other variables than its text.
fn checked_variables(bytes: &[u8]) -> io::Result<Vec<(String, String)>> {
    let found = parse_variables(&String::from_utf8_lossy(bytes));
    match text::decode(bytes) {
        Ok(text) if parse_variables(&text.replace("\r\n", "\n")) != found => Err(io::Error::new(
            ErrorKind::InvalidData,
            "systemd does not understand a byte order mark, UTF-16, or CRLF after a backslash: \
             save the file as UTF-8 without a mark, and with LF",
        )),
        Ok(_) => Ok(found),
        Err(error) => Err(io::Error::new(ErrorKind::InvalidData, error)),
    }
}

/// Parses the `KVNODE_` variables of an environment file. Supports the comments, continued lines
/// and quoted values of `EnvironmentFile=`, but no escapes.
fn parse_variables(text: &str) -> Vec<(String, String)> {
    let variable = |line: &str| {
        let (name, value) =
            line.split_once('=').map(|(name, value)| (name.trim(), value.trim()))?;
        let inside = |quote| value.strip_circumfix(quote, quote);
        let value = inside('"').or(inside('\'')).unwrap_or(value);
        name.starts_with("KVNODE_").then(|| (name.to_owned(), value.to_owned()))
    };
    text.replace("\\\n", "").lines().filter_map(variable).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_files_are_parsed_with_comments_quotes_and_continued_lines() {
        let found =
            parse_variables("#KVNODE_A=1\n KVNODE_B = \"a b\" \nPATH=/\nKVNODE_C=n1=h,\\\nn2=i\n");
        let expected = [("KVNODE_B", "a b"), ("KVNODE_C", "n1=h,n2=i")];
        assert_eq!(found, expected.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }

    #[test]
    fn advice_for_a_systemd_service_uses_systemctl_and_the_paths_of_that_service() {
        for (step, expected) in [
            ("a: kvnode run --data-dir DIR", "a: systemctl start kvnode@n1"),
            ("a: kvnode run --data-dir THEIR_DIR", "a: systemctl start kvnode.target"),
            (
                "a: kvnode run --audit-log FILE",
                "a (audit-log = \"FILE\" in /etc/kvnode/n1.toml): systemctl restart kvnode@n1",
            ),
            ("a: kvnode config show", "a: kvnode config show --config /etc/kvnode/n1.toml"),
            ("a: kvnode dump DIR", "a: kvnode dump /var/lib/kvnode/n1"),
            ("a: kvcli wait --all", "a: kvcli wait --all"),
        ] {
            assert_eq!(Service("n1".into()).advice(step), expected);
        }
    }

    #[test]
    fn an_environment_file_is_refused_only_if_systemd_would_misread_it() {
        for same in ["KVNODE_A=1\r\n\r\n", " KVNODE_A=1 ", "\u{feff}# comment\nKVNODE_A=1"] {
            let found = checked_variables(same.as_bytes()).unwrap();
            assert_eq!(found, [("KVNODE_A".to_owned(), "1".to_owned())], "{same:?}");
        }
        for misread in ["\u{feff}KVNODE_A=1\n", "KVNODE_A=1,\\\r\n2\r\n"] {
            let error = checked_variables(misread.as_bytes()).unwrap_err();
            assert!(error.to_string().contains("byte order mark"), "{misread:?}");
        }
    }
}
