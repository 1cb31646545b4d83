//! Tests the key browser of the status page, in a real browser.

use std::time::Duration;

use clerk::LeaseId;
use tests::browser::Browser;
use tests::wait::WAIT_MAX;
use tests::{Cluster, host};
use wire::limits::{KEY_LEN_MAX, VALUE_LEN_MAX};

use crate::keys::history::{add_users, after, fill, text};

const MARKUP: &str = "\"'><img src=x onerror=alert(1)><script>alert(2)";

#[test]
fn the_key_browser_escapes_hostile_keys_and_values_and_enforces_roles() {
    if host::lacks("browser", "the_key_browser_escapes_hostile_keys_and_values_and_enforces_roles")
    {
        return;
    }
    let mut cluster = crate::web::http::start(1);
    let mut browser =
        Browser::open(&format!("http://{}/#keys", cluster.http_addr(0)), cluster.path());
    browser.shows(&["There are no keys here"]);
    browse_hostile_keys(&cluster, &mut browser);
    browse_differences(&cluster, &mut browser);
    browse_the_past_and_leases(&cluster, &mut browser);

    let token = std::fs::read_to_string(add_users(&mut cluster)).expect("a token");
    text(&cluster, "user grant app read app/");
    text(&cluster, "put app/port second");
    browser.click("Keys").shows(&["Only users may read keys"]);
    browser.enter("token", "wrong").click("Sign in").shows(&["no user has this token"]);
    let page = browser.enter("token", token.trim()).click("Sign in").shows(&["app/\tread"]);
    assert!(!page.contains("many/"), "{page}");
    browser.click("app/").shows(&["port\tsecond"]);
    browser.click("port").shows(&["second\tadmin"]);
    browser.click("app/").shows(&["port\tsecond"]);
    browser.enter("prefix", "zebra").click("Open key").shows(&["app may not read zebra"]);
    browser.click("Leases").shows(&["No leases that you may see"]);
    browser.click("Sign out").shows(&["Only users may read keys"]);
}

fn browse_hostile_keys(cluster: &Cluster, browser: &mut Browser) {
    let clerk = cluster.clerk();
    let put = |key: &[u8], value: &[u8]| clerk.put(key, value).expect("a put");
    let same = [MARKUP, "..", "__proto__", "javascript:alert(3)", "a b+c%41&at=1#?", "größe"];
    let escaped =
        [(&b"\xff\0\n\\"[..], r"\xff\x00\n\\"), ("\u{202e}cod".as_bytes(), r"\xe2\x80\xaecod")];
    let keys: Vec<_> = same.map(|key| (key.as_bytes(), key)).into_iter().chain(escaped).collect();
    let value = |number| format!("</pre></script>{MARKUP},\"lease\":{number}");
    for (number, (key, _)) in keys.iter().enumerate() {
        put(key, value(number).as_bytes());
    }
    put(&vec![b'l'; KEY_LEN_MAX], b"");
    put(b"zebra", &vec![0xfe; VALUE_LEN_MAX]);
    fill(cluster, "many/", 150, 0);
    browser.click("Refresh").shows(&["too long", "many/", "zebra"]);
    for (number, (_, shown)) in keys.iter().enumerate() {
        browser.click(shown).shows(&["History", &value(number)]);
        browser.click("All keys");
    }
    browser.click("zebra").shows(&["1.5 MiB", r"\xfe\xfe", "the first 64 KiB"]);
    assert!(!browser.click("Keys").click("many/").shows(&["000099"]).contains("000100"));
    browser.click("Show more").shows(&["000000", "000100", "000149"]);
}

/// The differences lie beyond the part of the value that the page displays.
fn browse_differences(cluster: &Cluster, browser: &mut Browser) {
    let lines = "same\n".repeat(20_000);
    let long = "x".repeat(100_000);
    for value in [
        format!("{lines}east\n{lines}one{long}old\nspace\nend\n"),
        format!("{lines}{MARKUP}\n{lines}two{long}new\nspace \nend"),
    ] {
        cluster.clerk().put("changed", value).expect("a put");
    }
    browser.click("Keys").click("changed").shows(&[
        "20001\t-\teast",
        &format!("20001\t+\t{MARKUP}"),
        "-\tonexxx",
        "+\ttwoxxx",
        "xxxold",
        "xxxnew",
        r"space\x20",
        "end (no line feed at the end)",
    ]);
}

fn browse_the_past_and_leases(cluster: &Cluster, browser: &mut Browser) {
    let clerk = cluster.clerk();
    let first = clerk.put("app/port", "first").expect("a put").position.0.to_string();
    after(cluster, &["delete app/port", "put app/port second"]);
    browser.click("Keys").click("app/").click("port").shows(&["second", "delete", "first"]);
    browser.click(&first).shows(&["As of position"]);
    browser.click("app/").shows(&["port\tfirst"]);
    clerk.compact(clerk::Index(first.parse().expect("a position"))).expect("a compaction");
    browser.enter("at", "1d").click("List").shows(&["the history goes back only to position"]);

    let lease = LeaseId(std::num::NonZeroU64::MAX);
    let hour = Duration::from_secs(3600);
    clerk.grant_lease_as(lease, hour).expect("a lease");
    clerk.put_leased("web/1", "up", lease).expect("a put");
    let _guard = clerk.lock(MARKUP).ttl(hour).acquire(WAIT_MAX).expect("the lock");
    let _slot = clerk.lock("pool").slots(3).value("db:1").acquire(WAIT_MAX).expect("a slot");
    browser.click("Leases").click(&lease.to_string()).shows(&["web/1"]);
    browser.click("Locks").shows(&[MARKUP, "held\texclusive", "\t127.", "slots=3", "db:1"]);
}
