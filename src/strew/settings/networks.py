"""The settings for traffic on slow links, which are fields of strew.settings.settings.Settings."""

from typing import get_args

from strew.protocol.packing import PackMode
from strew.settings.quantity import UNLIMITED
from strew.settings.setting import Setting, parse_choice, parse_yes_or_no
from strew.settings.timetable import parse_rate_or_timetable

SITE_RATE = Setting(
    "site-rate",
    parse_rate_or_timetable,
    "limit for all traffic of this site to other sites, in each direction; the lowest value in a "
    "site holds",
    default=UNLIMITED,
    unit="bytes/s",
    lowest=1024,
    raising="this site finishes sooner",
    lowering="leaves capacity on the site's link; transfers within the site keep their rate",
    reloads=True,
)

BACKGROUND = Setting(
    "background",
    parse_yes_or_no,
    "yield to other traffic when sending to or receiving from other sites",
    default="no",
    unit="yes|no",
    raising="transfers nearly stop while others fill the link",
    lowering="only what was pushed with --background yields",
)

PACK = Setting(
    "pack",
    parse_choice(get_args(PackMode)),
    "send chunks compressed, or as patches against an earlier version; auto: on links that are "
    "slower than packing",
    default="auto",
    unit="auto|always|never",
)
