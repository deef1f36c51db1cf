"""The address that a process prints opens its dashboard, and sends no token in clear."""

from pathlib import Path
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import Error

from strew.security.access.links import maker_in
from tests.dashboard.browser import WITHIN_MS, browser
from tests.support.machines import Fleet
from tests.support.ports import own_port

pytestmark = [pytest.mark.slow, pytest.mark.system]


def test_it_works_in_a_browser_until_it_is_revoked(tmp_path: Path) -> None:
    listen = f"0.0.0.0:{own_port()}"
    with Fleet(tmp_path, "--listen", listen) as fleet, browser() as chromium:

        def printed() -> str:
            address = urlsplit(str(fleet.serve.event("listening")["dashboard"]))
            assert address.scheme == "https"
            return address._replace(netloc=fleet.at).geturl()

        with pytest.raises(Error, match="ERR_CERT_AUTHORITY_INVALID"):  # a person can go on here
            chromium.new_page().goto(printed())
        page = chromium.new_page(ignore_https_errors=True)
        page.set_default_timeout(WITHIN_MS)
        page.goto(f"{printed()}&/members")
        machines = page.get_by_text("How this process finds the others").first
        machines.wait_for()

        token = fleet.result("token", "new", "--role", "read")["token"]
        fleet.result("token", "revoke", maker_in(printed().partition("#token=")[2]), "--alone")
        page.get_by_text("this token was revoked").wait_for()
        page.get_by_role("textbox", name="Token").fill(token)
        page.get_by_role("button", name="Sign in").click()
        machines.wait_for()
