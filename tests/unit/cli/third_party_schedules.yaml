# Schedules from other projects and their bug reports, with the expected times in UTC.
# `from` is inclusive and `to` is exclusive.

# pi-hole/pi-hole
- {cron: "59 1 * * 7", zone: Europe/London, from: 2026-03-20T00:00Z, to: 2026-04-06T00:00Z,
   fires: [2026-03-22T01:59Z, 2026-03-29T01:00Z, 2026-04-05T00:59Z]}
- {cron: "59 1 * * 7", zone: Europe/London, from: 2026-10-18T00:00Z, to: 2026-11-02T00:00Z,
   fires: [2026-10-18T00:59Z, 2026-10-25T00:59Z, 2026-11-01T01:59Z]}
- {cron: "00 00 * * *", zone: America/Havana, from: 2026-03-07T00:00Z, to: 2026-03-10T00:00Z,
   fires: [2026-03-07T05:00Z, 2026-03-08T05:00Z, 2026-03-09T04:00Z]}
- {cron: "00 00 * * *", zone: America/Havana, from: 2026-10-31T00:00Z, to: 2026-11-03T00:00Z,
   fires: [2026-10-31T04:00Z, 2026-11-01T04:00Z, 2026-11-02T04:00Z]}
- {cron: "*/10 * * * *", zone: Europe/London, from: 2026-10-25T00:00Z, to: 2026-10-25T02:00Z,
   count: 12, first: 2026-10-25T00:00Z, last: 2026-10-25T01:50Z, every: 10m}
- {cron: "@reboot", refused: "@reboot is not supported"}

# md-raid-utilities/mdadm
- {cron: "5 1 1-7 * 0", days: both, zone: Europe/London, from: 2025-10-01T00:00Z, to: 2026-05-01T00:00Z,
   fires: [2025-10-05T00:05Z, 2025-11-02T01:05Z, 2025-12-07T01:05Z, 2026-01-04T01:05Z, 2026-02-01T01:05Z,
           2026-03-01T01:05Z, 2026-04-05T00:05Z]}
- {cron: "0 1 * * *", zone: Europe/London, from: 2026-03-28T00:00Z, to: 2026-03-31T00:00Z,
   fires: [2026-03-28T01:00Z, 2026-03-29T01:00Z, 2026-03-30T00:00Z]}
- {cron: "0 1 * * *", zone: Europe/London, from: 2026-10-24T00:00Z, to: 2026-10-27T00:00Z,
   fires: [2026-10-24T00:00Z, 2026-10-25T00:00Z, 2026-10-26T01:00Z]}
- {cron: "0 1 * * *", zone: America/Havana, from: 2026-03-07T00:00Z, to: 2026-03-10T00:00Z,
   fires: [2026-03-07T06:00Z, 2026-03-08T05:00Z, 2026-03-09T05:00Z]}

# sysstat/sysstat
- {cron: "0 19-7 * * 1-5", refused: "is reversed; write 19-23,0-7"}
- {cron: "0 8-18 * * 1-5", zone: UTC, from: 2026-01-05T00:00Z, to: 2026-01-12T00:00Z, count: 55}
- {cron: "0 * * * 0,6", zone: Europe/Paris, from: 2026-03-27T23:00Z, to: 2026-03-29T22:00Z,   # a Sunday of 23 hours
   count: 47, first: 2026-03-27T23:00Z, last: 2026-03-29T21:00Z, every: 1h}

# citusdata/pg_cron#102
- {cron: ["55 23 30 4,6,9,11 *", "55 23 31 1,3,5,7,8,10,12 *", "55 23 28 2 *"], zone: UTC,
   from: 2028-01-01T00:00Z, to: 2028-05-01T00:00Z,
   fires: [2028-01-31T23:55Z, 2028-02-28T23:55Z, 2028-03-31T23:55Z, 2028-04-30T23:55Z]}
- {cron: "55 23 L * *", zone: UTC, from: 2028-01-01T00:00Z, to: 2028-05-01T00:00Z,
   fires: [2028-01-31T23:55Z, 2028-02-29T23:55Z, 2028-03-31T23:55Z, 2028-04-30T23:55Z]}
- {cron: "0 0 31 * *", zone: UTC, from: 2026-01-01T00:00Z, to: 2027-01-01T00:00Z, count: 7}
- {cron: "0 0 29 2 *", zone: UTC, from: 2026-11-29T00:00Z, to: 2029-01-01T00:00Z, fires: [2028-02-29T00:00Z]}
- {cron: "0 0 30 2 *", refused: "never occurs"}

# digitalaidseattle/plymouth-housing#534
- {cron: "*/5 13-16 * * 3,4", zone: America/Los_Angeles, from: 2026-05-13T00:00Z, to: 2026-05-15T07:00Z,
   count: 96, first: 2026-05-13T20:00Z}
- {cron: "*/5 13-16 * * 3,4", zone: America/Los_Angeles, from: 2026-12-02T00:00Z, to: 2026-12-04T08:00Z,
   count: 96, first: 2026-12-02T21:00Z}

# apache/airflow#38098
- {cron: "*/30 * * * *", zone: America/Chicago, from: 2024-03-10T06:30Z, to: 2024-03-10T10:00Z,
   fires: [2024-03-10T06:30Z, 2024-03-10T07:00Z, 2024-03-10T07:30Z, 2024-03-10T08:00Z, 2024-03-10T08:30Z,
           2024-03-10T09:00Z, 2024-03-10T09:30Z]}
- {cron: "*/30 * * * *", zone: America/Chicago, from: 2024-11-03T05:00Z, to: 2024-11-03T09:00Z,
   fires: [2024-11-03T05:00Z, 2024-11-03T05:30Z, 2024-11-03T06:00Z, 2024-11-03T06:30Z, 2024-11-03T07:00Z,
           2024-11-03T07:30Z, 2024-11-03T08:00Z, 2024-11-03T08:30Z]}
- {cron: "0 2 * * *", zone: America/Chicago, from: 2024-03-09T00:00Z, to: 2024-03-12T00:00Z,
   fires: [2024-03-09T08:00Z, 2024-03-10T08:00Z, 2024-03-11T07:00Z]}

# apache/airflow#7999
- {cron: "0 7-8 * * *", zone: America/Los_Angeles, from: 2020-03-07T08:00Z, to: 2020-03-10T00:00Z,
   fires: [2020-03-07T15:00Z, 2020-03-07T16:00Z, 2020-03-08T14:00Z, 2020-03-08T15:00Z, 2020-03-09T14:00Z,
           2020-03-09T15:00Z]}
- {cron: "0 7,9 * * *", zone: America/Los_Angeles, from: 2020-03-07T08:00Z, to: 2020-03-10T00:00Z,
   fires: [2020-03-07T15:00Z, 2020-03-07T17:00Z, 2020-03-08T14:00Z, 2020-03-08T16:00Z, 2020-03-09T14:00Z,
           2020-03-09T16:00Z]}

# systemd/systemd#13745
- {cron: "30 2-22/4 * * *", zone: Australia/Sydney, from: 2019-10-05T12:00Z, to: 2019-10-06T14:00Z,
   fires: [2019-10-05T12:30Z, 2019-10-05T16:00Z, 2019-10-05T19:30Z, 2019-10-05T23:30Z, 2019-10-06T03:30Z,
           2019-10-06T07:30Z, 2019-10-06T11:30Z]}

# cronie-crond/cronie#124
- {cron: "59 0 * * *", zone: UTC, from: 2022-10-29T12:00Z, to: 2022-10-30T12:00Z, fires: [2022-10-30T00:59Z]}
- {cron: "0 1 * * *", zone: UTC, from: 2022-10-29T12:00Z, to: 2022-10-30T12:00Z, fires: [2022-10-30T01:00Z]}
- {cron: "1 1 * * *", zone: UTC, from: 2022-10-29T12:00Z, to: 2022-10-30T12:00Z, fires: [2022-10-30T01:01Z]}
- {cron: "30 1 * * *", zone: UTC, from: 2022-10-29T12:00Z, to: 2022-10-30T12:00Z, fires: [2022-10-30T01:30Z]}
- {cron: "59 1 * * *", zone: UTC, from: 2022-10-29T12:00Z, to: 2022-10-30T12:00Z, fires: [2022-10-30T01:59Z]}
- {cron: "0 2 * * *", zone: UTC, from: 2022-10-29T12:00Z, to: 2022-10-30T12:00Z, fires: [2022-10-30T02:00Z]}

# dagster-io/dagster#33448
- {cron: "0 * * * *", zone: Asia/Kolkata, from: 2026-02-17T10:00Z, to: 2026-02-17T14:00Z,
   fires: [2026-02-17T10:30Z, 2026-02-17T11:30Z, 2026-02-17T12:30Z, 2026-02-17T13:30Z]}
- {cron: "0 * * * *", zone: Pacific/Chatham, from: 2026-02-17T10:00Z, to: 2026-02-17T12:00Z,
   fires: [2026-02-17T10:15Z, 2026-02-17T11:15Z]}

# dagster-io/dagster#15294, gjcarneiro/yacron#16
- {cron: "*/90 * * * *", refused: "larger than its range; write `every: 90m`"}
- {cron: "*/45 * * * *", zone: UTC, from: 2017-12-05T15:00Z, to: 2017-12-05T18:00Z, warned: true,
   fires: [2017-12-05T15:00Z, 2017-12-05T15:45Z, 2017-12-05T16:00Z, 2017-12-05T16:45Z, 2017-12-05T17:00Z,
           2017-12-05T17:45Z]}
- {every: 90m, anchor: 2026-01-01T00:00Z, from: 2026-01-01T00:00Z, to: 2026-01-01T06:00Z,
   fires: [2026-01-01T00:00Z, 2026-01-01T01:30Z, 2026-01-01T03:00Z, 2026-01-01T04:30Z]}

# open-austin/org#485
- {cron: "0 10 1-7 * 1", from: 2026-06-14T00:00Z, refused: "`days: both` for Mon 2026-07-06 10:00, Mon 2026-08-03"}
- {cron: "0 10 1-7 * 1", days: both, from: 2026-06-14T00:00Z, to: 2026-07-15T00:00Z, fires: [2026-07-06T10:00Z]}
- {cron: "0 10 1-7 * 1", days: either, from: 2026-06-14T00:00Z, to: 2026-07-15T00:00Z,
   count: 11, first: 2026-06-15T10:00Z, last: 2026-07-13T10:00Z}
