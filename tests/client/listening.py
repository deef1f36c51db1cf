"""A listener for the parts of a command that run in the process of the test."""

from strew.library.calls import Reporter
from tests.agent.gossiping_fleet import until


class Heard(Reporter):
    """It keeps all that it is told."""

    def __init__(self):
        super().__init__(None)
        self.events, self.notes, self.lines, self.warnings, self.shown = [], [], [], [], []
        self.note, self.line, self.warn = self.notes.append, self.lines.append, self.warnings.append
        self.final = self.error = None

    def event(self, kind, **fields):
        self.events.append({"type": kind, **fields})

    def update(self, key, transfer):
        self.shown.append(transfer)

    def result(self, **fields):
        self.final = fields

    def failure(self, error):
        self.error = error

    def all(self, kind):
        return [event for event in self.events if event["type"] == kind]

    async def first(self, kind, task):
        """Wait for an event of a task. Raises the task's error if that comes first."""
        await until(lambda: self.all(kind) or task.done())
        if task.done():
            task.result()
        return self.all(kind)[0]
