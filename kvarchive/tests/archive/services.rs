//! Tests `kvarchive` against the rules and faults of S3, and against Azure and Google.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::process::Command;

use tests::wait::WAIT_MAX;
use tests::{Cluster, host, process, unique, wait_until};

use crate::archive::Archive;
use crate::mock_bucket::{Fault, Kind, MockBucket};
use crate::writer::Writer;

/// Saves a cluster after each of some writes, and returns their writer.
pub(crate) fn fill(archive: &Archive, cluster: &Cluster) -> Writer {
    let mut writer = Writer::new(cluster);
    for _ in 0..6 {
        writer.write();
        archive.save(cluster).expect_code(0);
    }
    writer
}

/// Makes the first attempts at each distinct request fail, with one of `faults` each.
fn fail_first_attempts(bucket: &MockBucket, faults: &'static [Fault]) {
    let mut attempts = BTreeMap::new();
    bucket.fail(move |request| {
        let count = attempts.entry((request.kind as u8, request.key.clone())).or_insert(0);
        *count += 1;
        faults.get(*count - 1).copied()
    });
}

#[test]
fn each_request_is_repeated_if_it_is_throttled_times_out_or_breaks_off() {
    let cluster = Cluster::start(1);
    let bucket = MockBucket::start();
    let archive = bucket.archive();
    let mut writer = Writer::new(&cluster);
    writer.write();
    let faults = &[
        Fault::Error(503, "SlowDown"),
        Fault::Error(400, "RequestTimeout"),
        Fault::NoResponse,
        Fault::CutResponse,
    ];
    fail_first_attempts(&bucket, faults);
    archive.save(&cluster).expect_code(0).expect_output(&["is repeated: SlowDown"]);
    fail_first_attempts(&bucket, faults);
    writer.expect_all(&archive.extract("").unwrap());
}

#[test]
#[ignore = "full tier"]
fn a_download_that_gets_no_answer_is_repeated_and_no_other_is() {
    let bucket = MockBucket::start();
    let archive = bucket.archive();
    let cluster = Cluster::start(1);
    let writer = fill(&archive, &cluster);
    let base = bucket.keys("base").remove(0);
    let mut silent = Some(bucket.keys("log").pop().unwrap());
    bucket.fail(move |request| silent.take_if(|key| *key == request.key).map(|_| Fault::Silence));
    bucket.content().requests.clear();
    writer.expect_all(&archive.extract("").unwrap());
    assert_eq!(bucket.content().requests.iter().filter(|it| it.key == base).count(), 1);
}

#[test]
fn a_base_whose_last_part_was_stored_without_an_answer_is_not_deleted() {
    let bucket = MockBucket::start();
    let archive = bucket.archive();
    let cluster = Cluster::start(1);
    let mut writer = Writer::new(&cluster);
    writer.write();
    let mut faults = [Fault::NoResponse, Fault::Error(403, "AccessDenied")].into_iter();
    bucket.fail(move |it| if it.key.contains("-last-") { faults.next() } else { None });
    archive.save(&cluster).expect_code(3).expect_output(&["s3:PutObject"]);
    writer.expect_all(&archive.extract("").unwrap());
}

#[test]
fn uploads_have_the_checksum_that_object_lock_needs_unless_the_user_declines_it() {
    let bucket = MockBucket::start();
    let mut archive = bucket.archive();
    let cluster = Cluster::start(1);
    bucket.fail(|request| {
        let has_checksum = request.fields.contains_key("x-amz-checksum-sha256");
        (request.kind == Kind::Put && !has_checksum).then_some(Fault::Error(400, "InvalidRequest"))
    });
    archive.save(&cluster).expect_code(0);
    archive.variables.push(("AWS_REQUEST_CHECKSUM_CALCULATION", "when_required".to_owned()));
    archive.save(&cluster).expect_code(3).expect_output(&["InvalidRequest: Not so"]);
}

#[test]
fn a_refusal_is_not_repeated_and_its_message_names_the_cause() {
    let bucket = MockBucket::start();
    for (status, code, words) in [
        (403, "AccessDenied", "need s3:ListBucket"),
        (403, "RequestTimeTooSkewed", "this machine's clock"),
        (400, "ExpiredToken", "AWS_SESSION_TOKEN"),
        (301, "PermanentRedirect", "AWS_REGION=eu-north-1"),
    ] {
        bucket.fail(move |_| Some(Fault::Error(status, code)));
        bucket.archive().without_key("status", "").expect_code(3).expect_output(&[words]);
        assert_eq!(std::mem::take(&mut bucket.content().requests).len(), 1);
    }
}

#[test]
fn a_profile_supplies_the_credentials_the_region_and_the_endpoint() {
    let bucket = MockBucket::start();
    let mut archive = bucket.archive();
    let config = format!(
        "[profile files]\nregion = eu-west-3\nendpoint_url = {0}\n\
         [profile command]\nendpoint_url = {0}\n\
         credential_process = echo '{{\"Version\": 1, \"AccessKeyId\": \"printed\", \
         \"SecretAccessKey\": \"s\"}}'\n\
         [profile empty]\nendpoint_url = {0}\n",
        bucket.url
    );
    std::fs::create_dir(archive.path(".aws")).unwrap();
    std::fs::write(archive.path(".aws/config"), config).unwrap();
    let keys = "[files]\naws_access_key_id = stored\naws_secret_access_key = s\n";
    std::fs::write(archive.path(".aws/credentials"), keys).unwrap();
    for (profile, id, region) in
        [("files", "=stored/", "/eu-west-3/"), ("command", "=printed/", "/us-east-1/")]
    {
        archive.variables = vec![("AWS_PROFILE", profile.to_owned())];
        archive.without_key("status", "").expect_code(1).expect_output(&["holds no archive"]);
        let signature = bucket.content().requests.pop().unwrap().fields["authorization"].clone();
        assert!(signature.contains(id) && signature.contains(region), "{signature}");
    }
    for (profile, code, words) in [("empty", 3, "no credentials"), ("typo", 2, "is typo")] {
        archive.variables =
            vec![("AWS_PROFILE", profile.to_owned()), ("AWS_ENDPOINT_URL", bucket.url.clone())];
        archive.without_key("status", "").expect_code(code).expect_output(&[words]);
    }
}

#[test]
fn a_service_with_its_own_certificate_is_reached_only_if_that_is_trusted() {
    if host::lacks("s3", "a_service_with_its_own_certificate")
        || host::lacks("openssl", "a_service_with_its_own_certificate")
    {
        return;
    }
    let mut archive = MockBucket::start().archive();
    let ip = unique::loopback();
    let address = TcpListener::bind(format!("{ip}:0")).unwrap().local_addr().unwrap().to_string();
    let script = format!(
        "mkdir -p buckets/backups
        for name in own other; do
            openssl req -x509 -newkey rsa:2048 -nodes -keyout $name.key -out $name.crt \
                -subj /CN=$name -addext subjectAltName=IP:{ip}
        done"
    );
    archive.shell(&script).expect_code(0);
    let mut command: Command = archive.program("rclone");
    command.args(["serve", "s3", "buckets", "--config", "/dev/null", "--addr", &address]);
    command.args(["--cert", "own.crt", "--key", "own.key"]).stderr(std::process::Stdio::null());
    let mut server = process::spawn(command).unwrap();
    wait_until("rclone listens", WAIT_MAX, || std::net::TcpStream::connect(&address).is_ok());
    archive.variables.push(("AWS_ENDPOINT_URL", format!("https://{address}")));
    for (variable, file, code, words) in [
        ("SSL_CERT_FILE", "own.crt", 1, "holds no archive"),
        ("AWS_CA_BUNDLE", "other.crt", 3, "name its file in AWS_CA_BUNDLE"),
        ("AWS_CA_BUNDLE", "own.crt", 1, "holds no archive"),
        ("AWS_CA_BUNDLE", "missing.crt", 2, "missing.crt"),
    ] {
        archive.variables.push((variable, file.to_owned()));
        archive.without_key("status", "").expect_code(code).expect_output(&[words]);
    }
    server.kill().and_then(|()| server.wait()).unwrap();
}

#[test]
fn an_archive_at_azure_or_google_is_written_listed_and_read() {
    let cluster = Cluster::start(1);
    let azure = [("AZURE_STORAGE_ACCOUNT_NAME", "account"), ("AZURE_STORAGE_ACCOUNT_KEY", "a2V5")];
    let google = [("GOOGLE_BEARER_TOKEN", "token")];
    let mut writer = Writer::new(&cluster);
    for (scheme, endpoint, credentials) in
        [("az", "AZURE_STORAGE_ENDPOINT", &azure[..]), ("gs", "GOOGLE_BASE_URL", &google)]
    {
        let bucket = MockBucket::start();
        let mut archive = Archive::encrypted();
        archive.target = format!("{scheme}://backups/prod");
        archive.variables = credentials.iter().map(|(name, it)| (*name, it.to_string())).collect();
        archive.variables.push((endpoint, bucket.url.clone()));
        for _ in 0..6 {
            writer.write();
            archive.save(&cluster).expect_code(0);
        }
        archive.without_key("status", "").expect_code(0);
        writer.expect_all(&archive.extract("").unwrap());
        let bases = bucket.keys("base");
        bucket.content().cold.extend(bases);
        archive.without_key("status", "").expect_code(1).expect_output(&["offline storage class"]);
    }
}

#[test]
fn an_endless_listing_of_the_targets_folder_is_refused() {
    let bucket = MockBucket::start();
    bucket.fail(|_| Some(Fault::EndlessListing));
    let ran = bucket.archive().without_key("status", "");
    ran.expect_code(3).expect_output(&["too many other files"]);
}

#[test]
fn credentials_that_have_expired_are_fetched_again_even_if_that_fails_once() {
    let bucket = MockBucket::start();
    let mut archive = bucket.archive();
    archive.save(&Cluster::start(1)).expect_code(0);
    let script = r#"echo >> calls; test $(wc -l < calls) != 2 && echo '{"Version": 1,
        "AccessKeyId": "a", "SecretAccessKey": "s", "Expiration": "2020-01-01T00:00:00Z"}'"#;
    std::fs::write(archive.path("fetch"), script).unwrap();
    std::fs::write(archive.path("config"), "[default]\ncredential_process = sh fetch\n").unwrap();
    archive.variables =
        vec![("AWS_CONFIG_FILE", "config".to_owned()), ("AWS_ENDPOINT_URL", bucket.url.clone())];
    archive.without_key("status", "").expect_code(0);
    assert!(std::fs::read(archive.path("calls")).unwrap().len() > 2);
}
