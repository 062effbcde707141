//! Table-driven tests. Other cases are compared with a model of cron's main loop in `oracle`.

mod nominal;
mod oracle;

use jiff::Timestamp;
use proptest::prelude::*;

use super::*;

fn ms(at: &str) -> u64 {
    at.parse::<Timestamp>().expect("a time").as_millisecond().try_into().expect("after 1970")
}

/// Asserts the first ticks after `from`.
#[track_caller]
fn check(expression: &str, zone: &str, from: &str, expected: &[&str]) {
    let ticks = Ticks::parse(expression, zone, ms(from)).expect("valid");
    expect(&ticks, ms(from), expected);
}

#[track_caller]
fn expect(ticks: &Ticks, from: u64, expected: &[&str]) {
    let mut at = from;
    for (index, tick) in expected.iter().enumerate() {
        at = ticks.next_after(at).expect("there is one");
        assert_eq!(rfc3339(at), rfc3339(ms(tick)), "tick {index} of {ticks:?} after {}", rfc3339(from));
    }
}

#[test]
fn ticks() {
    // Exclusive, with and without seconds.
    check(
        "* * * * * *",
        "UTC",
        "2026-11-23T10:00:00.250Z",
        &["2026-11-23T10:00:01Z", "2026-11-23T10:00:02Z"],
    );
    check("30 3 * * *", "UTC", "2026-11-23T03:30:00Z", &["2026-11-24T03:30:00Z"]);
    check("@hourly", "UTC", "2026-11-23T23:00:00Z", &["2026-11-24T00:00:00Z", "2026-11-24T01:00:00Z"]);
    // Steps restart each hour.
    let sevens = ["2026-11-23T10:49:00Z", "2026-11-23T10:56:00Z", "2026-11-23T11:00:00Z"];
    check("*/7 * * * *", "UTC", "2026-11-23T10:42:00Z", &sevens);
    // Names.
    check(
        "0 9 * JAN mon-wed",
        "UTC",
        "2026-11-23T10:00:00Z",
        &["2027-01-04T09:00:00Z", "2027-01-05T09:00:00Z"],
    );
    // The end of months, and leap years.
    check(
        "0 0 31 * *",
        "UTC",
        "2026-11-23T00:00:00Z",
        &["2026-12-31T00:00:00Z", "2027-01-31T00:00:00Z", "2027-03-31T00:00:00Z"],
    );
    check("0 0 29 2 *", "UTC", "2026-11-23T00:00:00Z", &["2028-02-29T00:00:00Z", "2032-02-29T00:00:00Z"]);
    // A zone with a half-hour offset.
    check("0 9 * * *", "Asia/Kolkata", "2026-11-23T00:00:00Z", &["2026-11-23T03:30:00Z"]);
}

#[test]
fn intervals_count_from_the_epoch_in_any_zone() {
    check("@every 90s", "UTC", "1970-01-01T00:01:30Z", &["1970-01-01T00:03:00Z", "1970-01-01T00:04:30Z"]);
    // Clocks change at 01:00 UTC.
    let ticks = ["2027-03-28T00:00:00Z", "2027-03-28T01:30:00Z", "2027-03-28T03:00:00Z"];
    check(" @EVERY  1h 30m ", "Europe/Vilnius", "2027-03-27T23:59:59.999Z", &ticks);
    assert_eq!(Ticks::parse("@every 7s", "UTC", 0).expect("valid").newest_between(0, 70_000), Some(63_000));
    for interval in ["", "5", "0s", "999ms", "1500ms", "10M", "367d", "-1s", "soon"] {
        let error = Ticks::parse(&format!("@every {interval}"), "UTC", 0).expect_err("invalid");
        assert!(
            matches!(error, Invalid::Expression { reason, .. } if reason.contains("@every")),
            "{interval}"
        );
    }
}

#[test]
fn reboot_has_no_ticks() {
    let ticks = Ticks::parse("@Reboot", "UTC", 0).expect("valid");
    assert_eq!(
        (ticks.is_reboot(), ticks.next_after(0), ticks.newest_between(0, u64::MAX)),
        (true, None, None)
    );
    assert!(!Ticks::parse("@daily", "UTC", 0).expect("valid").is_reboot());
}

/// The days in January 2027, which begins with a Friday.
#[test]
fn days() {
    let rows: &[(&str, &[u32])] = &[
        // Either day field may match.
        ("13 * FRI", &[1, 8, 13, 15, 22, 29]),
        ("1,15 * 0", &[1, 3, 10, 15, 17, 24, 31]),
        // Both must match if one of them begins with `*`.
        ("*/1 * 0", &[3, 10, 17, 24, 31]),
        ("1-7 * */7", &[3]),
        ("*/2 * 1", &[11, 25]),
        ("*/10 * MON-FRI", &[1, 11, 21]),
        ("8-14 * */2", &[9, 10, 12, 14]),
        ("? * SAT", &[2, 9, 16, 23, 30]),
        ("1-7 * ?/6", &[2, 3]),
        ("13 * +FRI", &[]),
        ("15 * +FRI", &[15]),
        // Sunday alone, both ends of the week, and the whole week.
        ("* * SUN-SUN", &[3, 10, 17, 24, 31]),
        ("* * sun-sun,FRI", &[1, 3, 8, 10, 15, 17, 22, 24, 29, 31]),
        ("* * 7", &[3, 10, 17, 24, 31]),
        ("* * SAT-SUN", &[2, 3, 9, 10, 16, 17, 23, 24, 30, 31]),
        ("*/8 * 0-7", &[1, 9, 17, 25]),
        // Extensions that only some cron implementations support.
        ("L * *", &[31]),
        ("LW * *", &[29]),
        ("16W * *", &[15]),
        ("* * FRI#2", &[8]),
        ("* * SUN-SUN#2", &[10]),
        ("* * FRIL", &[29]),
    ];
    for (days, expected) in rows {
        let ticks = Ticks::parse(&format!("0 12 {days}"), "UTC", 0).expect("valid");
        let mut at = ms("2027-01-01T00:00:00Z");
        let mut found = Vec::new();
        while let Some(next) = ticks.next_after(at).filter(|next| *next < ms("2027-02-01T00:00:00Z")) {
            found.push(rfc3339(next)[8..10].parse::<u32>().expect("a day"));
            at = next;
        }
        assert_eq!(found, *expected, "{days}");
    }
}

#[test]
fn clocks_are_put_ahead() {
    // 03:00 to 04:00 on 2027-03-28 does not exist in Vilnius.
    let vilnius = "Europe/Vilnius";
    let on = |expression: &str, expected: &[&str]| {
        let expected: Vec<String> = expected.iter().map(|time| format!("2027-03-{time}+03:00")).collect();
        let expected: Vec<&str> = expected.iter().map(String::as_str).collect();
        check(expression, vilnius, "2027-03-28T00:30:00Z", &expected);
    };
    on("30 3 * * *", &["28T04:00:00", "29T03:30:00"]);
    on("0,30 3 * * *", &["28T04:00:00", "28T04:00:00.001", "29T03:00:00", "29T03:30:00"]);
    on("10-12 3 * * *", &["28T04:00:00", "28T04:00:00.001", "28T04:00:00.002", "29T03:10:00"]);
    // The time right after the change also runs, after the skipped ones.
    on("0 3,4 * * *", &["28T04:00:00", "28T04:00:00.001", "29T03:00:00"]);
    on("0 0-23 * * *", &["28T04:00:00", "28T04:00:00.001", "28T05:00:00"]);
    on("0 4 * * *", &["28T04:00:00", "29T04:00:00"]);
    on("0,30 15 3 28 3 *", &["28T04:00:00", "28T04:00:00.001"]);
    // More than a thousand skipped times stay within one second.
    let ticks = Ticks::parse("0-59 0-59 3,4 * * *", vilnius, 0).expect("valid");
    let last = ms("2027-03-28T04:00:00.999+03:00");
    expect(&ticks, last - 1, &["2027-03-28T04:00:00.999+03:00", "2027-03-28T04:00:01+03:00"]);
    // Expressions that follow elapsed time have nothing to catch up on.
    on("*/30 * * * *", &["28T04:00:00", "28T04:30:00"]);
    on("*/30 3 * * *", &["29T03:00:00"]);
    on("0 */3 * * *", &["28T06:00:00"]);
    on("*/20 30 3 * * *", &["29T03:30:00"]);
    on("@hourly", &["28T04:00:00", "28T05:00:00"]);

    check(
        "0,30 3 28 3 *",
        vilnius,
        "2027-01-01T00:00:00Z",
        &["2027-03-28T01:00:00Z", "2027-03-28T01:00:00.001Z"],
    );
    // Changes by half an hour and by two hours.
    check("15 2 * * *", "Australia/Lord_Howe", "2026-10-03T00:00:00Z", &["2026-10-04T02:30:00+11:00"]);
    check(
        "30 1,2 * * *",
        "Antarctica/Troll",
        "2027-03-28T00:30:00Z",
        &["2027-03-28T03:00:00+02:00", "2027-03-28T03:00:00.001+02:00", "2027-03-29T01:30:00+02:00"],
    );
    // A day that begins at 01:00.
    check(
        "@daily",
        "Asia/Beirut",
        "2027-03-27T00:00:00+02:00",
        &["2027-03-28T01:00:00+03:00", "2027-03-29T00:00:00+03:00"],
    );
    // The last hour of a Saturday is skipped, so the tick runs on Sunday.
    check(
        "30 23 * * SAT",
        "America/Nuuk",
        "2027-03-27T12:00:00Z",
        &["2027-03-28T00:00:00-01:00", "2027-04-03T23:30:00-01:00"],
    );
}

#[test]
fn clocks_are_put_back() {
    // 03:00 to 04:00 on 2027-10-31 exists twice in Vilnius.
    let vilnius = "Europe/Vilnius";
    let on = |expression: &str, expected: &[&str]| {
        let expected: Vec<String> = expected.iter().map(|time| format!("2027-{time}:00")).collect();
        let expected: Vec<&str> = expected.iter().map(String::as_str).collect();
        check(expression, vilnius, "2027-10-31T02:50:00+03:00", &expected);
    };
    on("30 3 * * *", &["10-31T03:30:00+03", "11-01T03:30:00+02"]);
    on("15,45 3 * * *", &["10-31T03:15:00+03", "10-31T03:45:00+03", "11-01T03:15:00+02"]);
    on("0 3,4 * * *", &["10-31T03:00:00+03", "10-31T04:00:00+02", "11-01T03:00:00+02"]);
    on("0 0-23 * * *", &["10-31T03:00:00+03", "10-31T04:00:00+02", "10-31T05:00:00+02"]);
    let halves = [
        "10-31T03:00:00+03",
        "10-31T03:30:00+03",
        "10-31T03:00:00+02",
        "10-31T03:30:00+02",
        "10-31T04:00:00+02",
    ];
    on("*/30 * * * *", &halves);
    on("*/30 3 * * *", &halves[..4]);
    on("0 */3 * * *", &["10-31T03:00:00+03", "10-31T03:00:00+02", "10-31T06:00:00+02"]);
    // The search starts within the repeated hour.
    check("30 3 * * *", vilnius, "2027-10-31T03:10:00+02:00", &["2027-11-01T03:30:00+02:00"]);
    // Changes by half an hour and by three hours.
    check(
        "45 1 * * *",
        "Australia/Lord_Howe",
        "2027-04-04T01:00:00+11:00",
        &["2027-04-04T01:45:00+11:00", "2027-04-05T01:45:00+10:30"],
    );
    check(
        "0 0 * * *",
        "Antarctica/Casey",
        "2018-03-10T12:00:00Z",
        &["2018-03-10T13:00:00Z", "2018-03-11T16:00:00Z"],
    );
    // A day that has midnight twice.
    check(
        "@daily",
        "America/Havana",
        "2025-11-01T12:00:00Z",
        &["2025-11-02T00:00:00-04:00", "2025-11-03T00:00:00-05:00"],
    );
}

#[test]
fn laws_change_clocks_too() {
    // Samoa skipped 2011-12-30. The ticks of a whole skipped day do not run.
    check(
        "30 3 * * *",
        "Pacific/Apia",
        "2011-12-29T00:00:00-10:00",
        &["2011-12-29T03:30:00-10:00", "2011-12-31T03:30:00+14:00"],
    );
    check("@daily", "Pacific/Apia", "2011-12-29T00:00:00-10:00", &["2011-12-31T00:00:00+14:00"]);
    check("0 12 30 12 *", "Pacific/Apia", "2011-12-01T00:00:00Z", &["2012-12-30T12:00:00+14:00"]);
    // Morocco set its clocks back for Ramadan, and forward after it.
    check(
        "30 2 * * *",
        "Africa/Casablanca",
        "2025-02-22T12:00:00Z",
        &["2025-02-23T02:30:00+01:00", "2025-02-24T02:30:00+00:00"],
    );
    check(
        "30 2 * * *",
        "Africa/Casablanca",
        "2025-04-05T12:00:00Z",
        &["2025-04-06T03:00:00+01:00", "2025-04-07T02:30:00+01:00"],
    );
    // Turkey stayed on summer time, and North Korea set its clocks forward by half an hour.
    check("0 3 * * *", "Europe/Istanbul", "2016-10-30T12:00:00Z", &["2016-10-31T03:00:00+03:00"]);
    check(
        "45 23 * * *",
        "Asia/Pyongyang",
        "2018-05-04T12:00:00Z",
        &["2018-05-05T00:00:00+09:00", "2018-05-05T23:45:00+09:00"],
    );
    // Rules that this release's data contain, but the 2025 data did not.
    check("0 3 * * *", "Africa/Casablanca", "2026-12-18T12:00:00Z", &["2026-12-19T03:00:00+00:00"]);
    check("0 3 * * *", "America/Vancouver", "2026-12-18T12:00:00Z", &["2026-12-19T03:00:00-07:00"]);
}

/// A leader with different time zone data processed the previous tick.
#[test]
fn other_data_are_a_change_of_clocks() {
    let (morocco, vancouver) = ("Africa/Casablanca", "America/Vancouver");
    // Until 2026 Morocco was an hour ahead of UTC, so 03:00 local time was 02:00 UTC.
    let rows: &[(&str, &str, &str, Option<i32>, &str)] = &[
        ("0 3 * * *", morocco, "2026-12-18T02:00:00Z", Some(3_600), "2026-12-19T03:00:00Z"),
        ("0 2,3 * * *", morocco, "2026-12-18T02:00:00Z", Some(3_600), "2026-12-19T02:00:00Z"),
        ("0 2,3 * * *", morocco, "2026-12-18T02:00:00Z", Some(0), "2026-12-18T03:00:00Z"),
        ("0 */3 * * *", morocco, "2026-12-18T02:00:00Z", Some(3_600), "2026-12-18T03:00:00Z"),
        // The offset was not recorded.
        ("0 3 * * *", morocco, "2026-12-18T02:00:00Z", None, "2026-12-19T03:00:00Z"),
        ("0 0 1 * *", morocco, "2026-11-30T23:00:00Z", None, "2027-01-01T00:00:00Z"),
        ("0 3 * * *", morocco, "2026-12-18T03:00:00Z", None, "2026-12-19T03:00:00Z"),
        // Vancouver was an hour behind, so 03:30 has already passed according to the new data.
        ("0,30 3 * * *", vancouver, "2026-12-18T11:00:00Z", Some(-8 * 3_600), "2026-12-18T11:00:01Z"),
        ("0,30 3 * * *", vancouver, "2026-12-18T11:00:00Z", None, "2026-12-18T11:00:01Z"),
        ("0,30 3 * * *", vancouver, "2026-12-18T11:30:00Z", None, "2026-12-19T10:00:00Z"),
    ];
    for (expression, zone, tick, offset_s, next) in rows {
        let mut ticks = Ticks::parse(expression, zone, ms(tick)).expect("valid");
        ticks.take_over(ms(tick), *offset_s);
        expect(&ticks, ms(tick), &[next]);
    }
}

#[test]
fn what_makes_no_sense_says_what_to_do() {
    let said = |expression: &str, zone: &str| {
        Ticks::parse(expression, zone, ms("2026-12-18T00:00:00Z")).expect_err("refused").to_string()
    };
    for expression in [
        "",
        "* * * *",
        "61 * * * *",
        "* * * * * * *",
        "@reboot 1",
        "x @daily",
        "a b c d e",
        &"1,".repeat(200),
    ] {
        let said = said(expression, "UTC");
        assert!(said.contains("invalid cron expression") && said.contains("for example"), "{said}");
    }
    assert!(said("* * * * *", "Mars/Base").contains("Europe/Vilnius"));
    assert!(said("* * * * *", "europe/vilnius").contains("did you mean Europe/Vilnius"));
    // In the last expression, the hour does not exist on any matching day.
    for never in ["0 0 30 2 *", "0 0 31 4,6 *", "0 0 31 * +MON#1", "*/30 3 * MAR 0L"] {
        assert!(said(never, "Europe/Vilnius").contains("never matches"), "{never}");
    }
}

/// This includes questionable expressions.
#[test]
fn what_the_first_release_accepted_is_accepted() {
    for expression in
        ["1,,2 * * * *", "MON * * * *", " 0  0 ? JAN-MAR 5L ", "@Daily", "0 0 31 6 */2", "0 0 */31 2 MON"]
    {
        assert!(Ticks::parse(expression, "UTC", 0).is_ok(), "{expression:?}");
    }
    for zone in [
        "US/Pacific",
        "Europe/Kiev",
        "Asia/Calcutta",
        "EST5EDT",
        "EST",
        "Etc/GMT+5",
        "GMT0",
        "Zulu",
        "PRC",
        "W-SU",
        "GB-Eire",
        "America/Argentina/ComodRivadavia",
        "Africa/Asmera",
        "Pacific/Kanton",
    ] {
        assert!(Ticks::parse("@daily", zone, 0).is_ok(), "{zone}");
    }
}

#[test]
fn the_newest_of_many_is_found() {
    let seconds = Ticks::parse("* * 3 * * *", "UTC", 0).expect("valid");
    let (from, to) = (ms("2020-01-01T00:00:00Z"), ms("2026-11-23T12:00:00Z"));
    assert_eq!(seconds.newest_between(from, to).map(rfc3339), Some("2026-11-23T03:59:59Z".to_owned()));
    let tick = ms("2026-11-23T03:00:07Z");
    assert_eq!(seconds.newest_between(from, tick), Some(tick - 1_000));
    assert_eq!(seconds.newest_between(tick - 1_000, tick), None);
    let skipped = Ticks::parse("0-59 3 * * *", "Europe/Vilnius", 0).expect("valid");
    let newest = skipped.newest_between(from, ms("2027-03-28T12:00:00Z"));
    assert_eq!(newest.map(rfc3339), Some("2027-03-28T01:00:00.059Z".to_owned()));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn nothing_panics(
        expression in prop_oneof![
            any::<String>(),
            "[-0-9*/,LW#?+A-Zſ@ ]{0,40}",
            "@every [0-9]{1,20}[smhd]",
            r"([0-9*]{1,2}(/[0-9]{1,5})? )?([*0-9]{1,2}([-/,][0-9]{1,2})? ){4}[+]?[0-7*A-Z]{1,3}([-/#L][0-9A-Z]{0,3})?",
        ],
        zone in prop_oneof![any::<String>(), Just("UTC".to_owned()), Just("Africa/Casablanca".to_owned())],
        at in prop_oneof![any::<u64>(), 0..300_000_000_000_000_u64],
        tick in any::<u64>(),
        offset_s in any::<Option<i32>>(),
    ) {
        rfc3339(at);
        if let Ok(mut ticks) = Ticks::parse(&expression, &zone, at) {
            for _ in 0..2 {
                let next = ticks.next_after(at);
                prop_assert!(next.is_none_or(|next| next > at));
                ticks.newest_between(at, tick);
                ticks.offset_s(tick);
                ticks.nominal_time(tick);
                ticks.take_over(tick, offset_s);
            }
        }
    }
}
