"""The settings for traffic between sites, which are fields of strew.settings.settings.Settings."""

from strew.settings.quantity import UNLIMITED
from strew.settings.setting import Setting, parse_yes_or_no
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
    lowering="leaves room on the site's link; transfers within the site keep their rate",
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
