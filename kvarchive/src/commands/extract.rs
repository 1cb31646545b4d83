//! `kvarchive extract`: writes the state of one moment as an ordinary backup.

use std::io::{self, IsTerminal as _, Write};
use std::path::{Path, PathBuf};

use backup::Summary;
use cli::{NewFile, NewFileError, Progress};
use raft::Index;

use crate::catalog::Catalog;
use crate::catalog::timeline::{Goal, Timeline};
use crate::failure::{Exit, Failure};
use crate::keys::PrivateKeys;
use crate::options::{ExtractArgs, Moment};
use crate::replayer::Reader;
use crate::target::Target;
use crate::time::{self, shown};

pub(crate) fn run(args: &ExtractArgs) -> Result<(), Failure> {
    check_order(args)?;
    let keys = PrivateKeys::read(&args.keys.key_file)?;
    let mut output = Output::open(args)?;
    super::say_time("--at", Some(args.at));
    let target = Target::open(&args.source.target)?;
    let catalogs = super::catalogs(&target, &args.source)?;
    // If the latest state of one cluster is lost, that of another is no substitute.
    if args.at == Moment::Latest && catalogs.len() > 1 {
        return Err(super::several_clusters(catalogs.iter()));
    }
    let (catalog, goal) =
        super::choose(&catalogs, |catalog| super::goal(catalog, args.at, "--at"))?;
    let mut reader = Reader::new(&target, &keys, catalog);
    let extracted = extract(&mut reader, goal, &mut output, args);
    reader.progress.clear();
    let Extracted { summary, digest_count } = extracted?;
    super::warn_of_unusable(&reader);

    let Summary { keys, users, leases, position, time_ms, bytes, .. } = summary;
    let line = format!(
        "{}: {keys} keys as of position {} of cluster {}, {users} users, {leases} leases, {}, \
         {bytes} bytes, {digest_count} digests checked",
        name(args),
        position.0,
        catalog.cluster,
        shown(time_ms),
    );
    match output.file {
        Some(file) => {
            file.finish().map_err(|error| file_failure(args, &error))?;
            writeln!(io::stdout(), "{line}").map_err(Failure::from)
        }
        None => writeln!(io::stderr(), "{line}").map_err(Failure::from),
    }
}

/// Fails if the file looks like an archive and the target does not.
fn check_order(args: &ExtractArgs) -> Result<(), Failure> {
    let is_archive = |name: &str| name.contains("://") || Path::new(name).is_dir();
    let target = &args.source.target;
    let file = args.file.to_string_lossy();
    if is_archive(&file) && !is_archive(target) {
        return Err(Exit::Usage.with_message(format!(
            "the archive comes first, and then the new file: kvarchive extract {}",
            cli::words::join([args.file.as_os_str(), target.as_ref()])
        )));
    }
    Ok(())
}

struct Extracted {
    summary: Summary,
    digest_count: u64,
}

/// Replays the log up to `goal`, and writes the backup.
fn extract(
    reader: &mut Reader<'_>,
    goal: Goal,
    output: &mut Output,
    args: &ExtractArgs,
) -> Result<Extracted, Failure> {
    let catalog = reader.catalog;
    super::clock_jumps::check(reader, &[(args.at, goal)])?;
    let mut replayer = reader.replay_for(goal)?;
    replayer.advance(goal, |_, _| Ok(()))?;
    let time_ms = match args.at {
        Moment::WallMs(time_ms) => Some(time_ms),
        _ => last_time_at(catalog, goal.until).or(replayer.wall_ms),
    };
    // `kvnode restore` refuses a backup from the future, which a wrong clock may have caused.
    let time_ms = time_ms.unwrap_or(u64::MAX).min(time::now_ms());
    let cannot_write = |error: io::Error| match error.kind() {
        io::ErrorKind::BrokenPipe => Failure::from(error),
        _ => file_failure(args, &error.into()),
    };
    let written = replayer.replay.write_backup(time_ms, output);
    output.progress.clear();
    let (summary, end) = written.map_err(cannot_write)?;
    // Nobody accepts a backup without its end, so even a pipe gets none before the next digest.
    replayer.advance_to_digest()?;
    if replayer.checked < summary.position {
        replayer.reader.progress.clear();
        crate::log(format_args!(
            "warning: the entries after position {} were not checked, because no digest follows \
             them. The archiver was behind when it saved them",
            replayer.checked.0
        ));
    }
    output.write_all(&end).and_then(|()| output.flush()).map_err(cannot_write)?;
    Ok(Extracted { summary, digest_count: replayer.digest_count })
}

/// Returns the last time at which the cluster is known to have been at `position`, or `None` if the
/// name of no log object or base tells.
fn last_time_at(catalog: &Catalog, position: Index) -> Option<u64> {
    let timeline = Timeline::of(catalog);
    let point = timeline.points().filter(|point| point.position == position).last();
    let base = catalog.bases.iter().rfind(|base| base.id.position == position);
    point.map(|point| point.time_ms).or(base.map(|base| base.id.begun_ms))
}

/// The destination of the extracted backup: a writer that also shows its progress.
struct Output {
    /// The file, or `None` for standard output.
    file: Option<NewFile>,
    progress: Progress,
    written_len: u64,
}

impl Output {
    fn open(args: &ExtractArgs) -> Result<Output, Failure> {
        let is_piped = args.file == *"-";
        if is_piped && io::stdout().is_terminal() {
            return Err(Exit::Usage.with_message(
                "a backup is binary, and standard output is a terminal: name a file, or use a pipe",
            ));
        }
        let is_output = |key: &PathBuf| {
            key.canonicalize()
                .is_ok_and(|key| args.file.canonicalize().is_ok_and(|file| file == key))
        };
        if args.keys.key_file.iter().any(is_output) {
            return Err(Exit::Usage.with_message(format!(
                "{} is the private key: choose another name for the backup",
                name(args)
            )));
        }
        let file = (!is_piped).then(|| NewFile::create(&args.file, args.force));
        let file = file.transpose().map_err(|error| file_failure(args, &error))?;
        Ok(Output { file, progress: Progress::begin(), written_len: 0 })
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.written_len == 0 {
            self.progress = Progress::begin();
        }
        let written_len = match &mut self.file {
            Some(file) => file.write(bytes)?,
            None => io::stdout().write(bytes)?,
        };
        self.written_len += written_len as u64;
        self.progress.show_bytes("writing the backup", self.written_len, None);
        Ok(written_len)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.progress.clear();
        io::stdout().flush()
    }
}

fn name(args: &ExtractArgs) -> String {
    if args.file == *"-" {
        "standard output".to_owned()
    } else {
        cli::one_line(&args.file.to_string_lossy())
    }
}

fn file_failure(args: &ExtractArgs, error: &NewFileError) -> Failure {
    let exit = if matches!(error, NewFileError::Io(_)) { Exit::Local } else { Exit::Usage };
    exit.with_message(format!("{} {error}", name(args)))
}
