//! A real S3 server with one bucket.

use std::fs::File;
use std::net::TcpStream;
use std::process::{Child, Command};

use nix::sys::signal::Signal;
use tempfile::TempDir;
use tests::wait::WAIT_MAX;
use tests::{process, unique, wait_until};

const ACCESS_KEY: &str = "archiver";
const SECRET_KEY: &str = "the-secret-of-the-archiver";

/// A running `rclone serve s3`, which has the bucket `backups`. Dropping it kills the process.
pub(crate) struct Bucket {
    process: Child,
    address: String,
    _dir: TempDir,
}

impl Bucket {
    pub(crate) fn start() -> Bucket {
        let dir = unique::directory();
        std::fs::create_dir_all(dir.path().join("buckets/backups")).unwrap();
        let address = format!("{}:{}", unique::loopback(), unique::HTTP_PORT);
        let log = dir.path().join("log");
        let mut command = Command::new("rclone");
        command.args(["serve", "s3", "buckets", "--config", "/dev/null", "--addr", &address]);
        command.args(["--auth-key", &format!("{ACCESS_KEY},{SECRET_KEY}")]);
        command.current_dir(&dir).env("HOME", dir.path()).stderr(File::create(&log).unwrap());
        let mut bucket = Bucket { process: process::spawn(command).unwrap(), address, _dir: dir };
        wait_until("rclone listens", WAIT_MAX, || {
            let exit = bucket.process.try_wait().unwrap();
            assert_eq!(exit, None, "{:?}", std::fs::read_to_string(&log));
            TcpStream::connect(&bucket.address).is_ok()
        });
        bucket
    }

    /// Returns the environment variables with which a client reaches this server.
    pub(crate) fn variables(&self) -> Vec<(&'static str, String)> {
        vec![
            ("AWS_ENDPOINT_URL", format!("http://{}", self.address)),
            ("AWS_REGION", "us-east-1".to_owned()),
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", SECRET_KEY.to_owned()),
            ("NO_PROXY", "127.0.0.0/8".to_owned()),
        ]
    }

    /// Stops the server with SIGSTOP. It still accepts connections, but answers nothing.
    pub(crate) fn stall(&self) {
        process::signal(&self.process, Signal::SIGSTOP);
    }

    pub(crate) fn resume(&self) {
        process::signal(&self.process, Signal::SIGCONT);
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}
