"""The times of cron expressions, above all where clocks change."""

from datetime import UTC, datetime, timedelta, timezone
from zoneinfo import ZoneInfo

import pytest

from paxos_ray import InvalidArgument
from paxos_ray.durable.data.cron import Cron, drifts

BERLIN = "Europe/Berlin"
DAY_MS = 86_400_000


def times(expression, zone, after, count):
    """The next times on the zone's clocks, with their offsets."""
    time_ms = int(datetime.fromisoformat(after).timestamp() * 1000)
    found = []
    for _ in range(count):
        time_ms = Cron.of(expression, zone).next_ms(time_ms)
        found.append(f"{datetime.fromtimestamp(time_ms / 1000, ZoneInfo(zone)):%m-%d %H:%M%z}")
    return found


# Most of these are from reports about other schedulers.
CASES = {
    "a skipped time": (
        ("30 2 * * *", "Europe/Berlin", "2027-03-27T12:00Z"),
        ["03-28 03:00+0200", "03-29 02:30+0200"],
    ),
    "two skipped times": (
        ("0,30 2 * * *", "Europe/Berlin", "2027-03-27T12:00Z"),
        ["03-28 03:00+0200", "03-29 02:00+0200"],
    ),
    "a repeated time": (
        ("30 2 * * *", "Europe/Berlin", "2027-10-30T12:00Z"),
        ["10-31 02:30+0200", "11-01 02:30+0100"],
    ),
    "from within the repeated hour": (
        ("30 2 * * *", "Europe/Berlin", "2027-10-31T02:15+01:00"),
        ["11-01 02:30+0100"],
    ),
    "celery 1604: twice on the day after": (
        ("0 12 * * 1", "Europe/Amsterdam", "2013-10-21T10:00Z"),
        ["10-28 12:00+0100", "11-04 12:00+0100"],
    ),
    "celery 6438: stops in the repeated hour": (
        ("* * * * *", "Europe/Paris", "2020-10-25T02:58+02:00"),
        ["10-25 02:59+0200", "10-25 02:00+0100"],
    ),
    "celery 10107: an hour is left out": (
        ("0 * * * *", "America/Los_Angeles", "2026-11-01T08:00Z"),
        ["11-01 01:00-0800", "11-01 02:00-0800"],
    ),
    "celery 10608: a change by two hours": (
        ("0 23 * * *", "Antarctica/Troll", "2026-10-24T23:00+02:00"),
        ["10-25 23:00+0000"],
    ),
    "celery 10608: a change at 02:45": (
        ("50 3 * * *", "Pacific/Chatham", "2026-09-26T03:50+12:45"),
        ["09-27 03:50+1345"],
    ),
    "django-celery-beat 134: an hour late": (
        ("4 16 * * *", "America/New_York", "2025-03-08T16:04-05:00"),
        ["03-09 16:04-0400"],
    ),
    "prefect 7381: two runs on one day": (
        ("0 0 * * *", "Europe/London", "2022-10-29T12:00Z"),
        ["10-30 00:00+0100", "10-31 00:00+0000"],
    ),
    "prefect 10472: set just before a change": (
        ("10 0 * * *", "America/Toronto", "2023-03-12T05:10:02Z"),
        ["03-13 00:10-0400", "03-14 00:10-0400"],
    ),
    "a skipped midnight": (
        ("0 0 * * *", "America/Santiago", "2024-09-07T12:00Z"),
        ["09-08 01:00-0300", "09-09 00:00-0300"],
    ),
    "every half hour of a skipped midnight": (
        ("*/30 0 * * FRI,SUN", "Africa/Cairo", "2025-04-23T12:00Z"),
        ["04-27 00:00+0300", "04-27 00:30+0300"],
    ),
    "every hour around a change by half an hour": (
        ("15 * * * *", "Australia/Lord_Howe", "2025-10-05T01:00+10:30"),
        ["10-05 01:15+1030", "10-05 03:15+1100"],
    ),
    "both occurrences from within the first": (
        ("*/20 2 * * *", "Europe/Berlin", "2027-10-31T02:30+02:00"),
        ["10-31 02:40+0200", "10-31 02:00+0100", "10-31 02:20+0100", "10-31 02:40+0100"],
    ),
    "a repeated hour that spans midnight": (
        ("*/30 23 * * SAT", "America/St_Johns", "2010-11-06T23:45-02:30"),
        ["11-06 23:30-0330", "11-13 23:00-0330"],
    ),
    "either kind of day": (
        ("0 0 13 * FRI", "UTC", "2027-01-09T00:00Z"),
        ["01-13 00:00+0000", "01-15 00:00+0000"],
    ),
    "a range that ends on Sunday": (
        ("0 0 * * sat-sun", "UTC", "2027-01-08T00:00Z"),
        ["01-09 00:00+0000", "01-10 00:00+0000", "01-16 00:00+0000"],
    ),
    "a range of only Sunday": (
        ("0 0 * * SUN-SUN,0-SUN", "UTC", "2027-01-08T00:00Z"),
        ["01-10 00:00+0000", "01-17 00:00+0000"],
    ),
    "steps as long as their fields": (
        ("*/60 */24 * * *", "UTC", "2027-01-08T00:00Z"),
        ["01-09 00:00+0000", "01-10 00:00+0000"],
    ),
    "the last day": (
        ("0 0 L * *", "UTC", "2028-01-31T00:00Z"),
        ["02-29 00:00+0000"],
    ),
    "a millisecond before": (
        ("0 0 * * *", "UTC", "2027-01-01T23:59:59.999Z"),
        ["01-02 00:00+0000"],
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_the_next_times(case):
    (expression, zone, after), expected = CASES[case]
    assert times(expression, zone, after, len(expected)) == expected


@pytest.mark.parametrize(
    ("expression", "why"),
    [
        ("", "text"),
        (5, "text"),
        ("@daily", "five fields"),
        ("0 30 2 * * *", "five fields"),
        ("61 * * * *", "bad minute"),
        ("*/0 * * * *", "bad minute"),
        ("*/90 * * * *", "step of 90"),
        ("0 1,2/48 * * *", "step of 48"),
        ("0 0 */45 * *", "step of 45"),
        ("0 0 1 */18 *", "step of 18"),
        ("0 0 * * MON/14", "step of 14"),
        ("0 0 * * ?", "bad day-of-week"),
        ("0 0 * * 1#2/3", "bad day-of-week"),
        ("0 0 30 2 *", "never matches"),
        ("0 0 */31 * 1#2", "never matches"),
        ("0," * 300 + "0 * * * *", "500 characters"),
    ],
)
def test_an_invalid_expression_is_rejected(expression, why):
    with pytest.raises(InvalidArgument, match=why):
        Cron.of(expression, "UTC").next_ms(0)


def test_an_expression_that_matches_only_skipped_hours_is_rejected():
    with pytest.raises(InvalidArgument, match="never matches"):
        Cron.of("*/30 2 * 3 0L", BERLIN).next_ms(20_000 * DAY_MS)


@pytest.mark.parametrize(
    "zone",
    [
        "Berlin",
        "Europe",
        "+02:00",
        "localtime",
        "",
        "../UTC",
        "a\0",
        "\ud800",
        None,
        timezone(timedelta(hours=2)),
    ],
    ids=ascii,
)
def test_an_invalid_zone_is_rejected(zone):
    with pytest.raises(InvalidArgument, match="Europe/Berlin"):
        Cron.of("* * * * *", zone).next_ms(0)


def test_a_zone_can_be_an_object():
    assert Cron.of(" 0  2 * * *\n", ZoneInfo(BERLIN)) == Cron("0 2 * * *", BERLIN)
    assert Cron.of("0 2 * * *", UTC).zone == "UTC"


def test_only_whole_days_drift_and_only_where_clocks_change():
    first = datetime(2027, 1, 1, 2, tzinfo=ZoneInfo(BERLIN))
    assert drifts(first, DAY_MS) and drifts(first, 7 * DAY_MS)
    assert not drifts(first, 0) and not drifts(first, DAY_MS // 24)
    assert not drifts(first.astimezone(UTC), DAY_MS)
    assert not drifts(first.astimezone(ZoneInfo("Asia/Tokyo")), DAY_MS)
    assert not drifts(first.replace(year=9999), DAY_MS)
