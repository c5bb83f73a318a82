"""`PeerLink`, the interface by which members send messages to each other."""

from collections.abc import Callable
from typing import Protocol

from wherry.store.members.membership import Configuration
from wherry.store.raft.machine import Joined
from wherry.store.raft.message import Message


class Receiver(Protocol):
    """The callbacks of a link, none of which blocks; `RaftNode` implements them."""

    def connected(self, member: str) -> None:
        """A connection to the member was made."""
        ...

    def disconnected(self, member: str) -> None:
        """The connection to the member has ended."""
        ...

    def hung_up(self, member: str) -> None:
        """The incoming connection from `member` has ended."""
        ...

    @property
    def member_id(self) -> int:
        """Return this member's id."""
        ...

    def join(self, name: str, peer: str, reply: Callable[[Joined | str], None]) -> None:
        """Let a new process take the place of a member that was added; a string says why not."""
        ...

    def was_removed(self, member_id: int) -> bool:
        """Whether the removal of this id is committed."""
        ...

    def was_replaced(self, member: str, peer: str) -> bool:
        """Whether the member with this name and address got a new id after losing its disk."""
        ...

    @property
    def committed_members(self) -> bytes:
        """Return the newest committed configuration of the log, encoded; empty if there is none."""
        ...

    def introduced(self, member: str, committed_members: bytes) -> bool:
        """A connection begins, before any message; return False if this member has stopped."""
        ...

    def removed(self) -> None:
        """This member was removed from the cluster."""
        ...

    def receive(self, member: str, message: Message) -> None:
        """A message arrived; the link has verified its sender."""
        ...


class PeerLink(Protocol):
    """Unreliable, unordered delivery of messages to members by name; never twice."""

    def follow(self, configuration: Configuration) -> None:
        """Keep connections to these members from now on."""
        ...

    def send(self, member: str, message: Message) -> bool:
        """Queue a message; False (and dropped) if that is not possible now. Never blocks."""
        ...

    async def run(self, receiver: Receiver) -> None:
        """Keep connections to all members, until cancelled."""
        ...
