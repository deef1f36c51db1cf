"""Whether the terminal is lent to a question. A process has one terminal, so there is one state."""

import threading
from typing import Final


class Loan:
    """A display holds `lock` while it draws, and draws nothing while the terminal `is_lent`. If
    `count` has changed since, other lines are below those that it drew last."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.is_lent = False
        self.count = 0

    def begin(self) -> None:
        with self.lock:
            self.is_lent = True
            self.count += 1

    def end(self) -> None:
        self.is_lent = False


LOAN: Final = Loan()
