"""The pages, tabs and buttons that the dashboard has beside those of `views/`."""

from collections.abc import Sequence
from typing import Final

from wherry.dashboard.extension import Action, Page, Tab

PAGES: Final[Sequence[Page]] = ()
TABS: Final[Sequence[Tab]] = ()
ACTIONS: Final[Sequence[Action]] = ()
