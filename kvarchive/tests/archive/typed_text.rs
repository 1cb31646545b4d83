//! Key files as people save them, and mistakes in the command line.

use test_support::saved;

use crate::archive::Archive;

#[test]
fn a_private_key_is_read_in_every_saved_form() {
    let archive = Archive::encrypted();
    let file = archive.path("archive.key");
    for (form, bytes) in saved::forms(&std::fs::read_to_string(&file).unwrap()) {
        std::fs::write(&file, bytes).unwrap();
        let ran = archive.read("extract", "backup");
        assert!(ran.stderr.contains("holds no archive"), "{form}: {ran}");
    }
}

#[test]
fn a_mistake_in_the_arguments_is_named_with_its_remedy() {
    let archive = Archive::encrypted();
    for (line, why) in [
        ("run $target --unencrypted --keep 7", "7 has no unit: write 7ms, 7s, 7m, 7h or 7d"),
        ("prune $target --keep 6M", "write 6m or 6months"),
        ("extract new.backup target", "kvarchive extract target new.backup"),
        ("extract new.backup s3://backups", "kvarchive extract s3://backups new.backup"),
        ("extract $target new.backup --key-file /dev/zero", "larger than the limit"),
        ("extract $target new.backup --key-file $'a\\nb\\e'", r"--key-file a\nb\x1b: "),
        ("extract $target new.backup --key-file $(tail -1 archive.key)", "not the key itself"),
    ] {
        let ran = archive.shell(&format!("kvarchive {line}")).expect_code(2).expect_output(&[why]);
        assert!(!ran.stderr.contains("AGE-SECRET-KEY"), "{line}");
    }
}
