"""`PeerLink`, the interface by which members send messages to each other."""

from collections.abc import Callable
from typing import Protocol

from wherry.store.members.membership import MemberConfiguration
from wherry.store.raft.message import Message
from wherry.store.raft.state_machine import JoinResult


class LinkReceiver(Protocol):
    """The callbacks of a link, none of which blocks; `RaftNode` implements them."""

    def on_connected(self, member: str) -> None:
        """Called when the outgoing connection to `member` is established."""
        ...

    def on_disconnected(self, member: str) -> None:
        """Called when the outgoing connection to `member` has ended."""
        ...

    def on_incoming_closed(self, member: str) -> None:
        """Called when the incoming connection from `member` has ended."""
        ...

    @property
    def member_id(self) -> int:
        """Return this member's id."""
        ...

    def handle_join(self, name: str, peer: str, reply: Callable[[JoinResult | str], None]) -> None:
        """Handle a join request; `reply` gets the id and members, or the reason for refusal."""
        ...

    def was_removed(self, member_id: int) -> bool:
        """Whether the removal of the member `member_id` from the cluster is committed."""
        ...

    def was_replaced(self, member: str, peer: str) -> bool:
        """Whether the member with this name and address got a new id after losing its disk."""
        ...

    @property
    def committed_members(self) -> bytes:
        """Return the newest committed configuration of the log, encoded; empty if there is none."""
        ...

    def check_peer_membership(self, member: str, committed_members: bytes) -> bool:
        """Check a connecting member's committed membership, before any of its messages.

        Return False if this member has stopped, for example because the check showed divergence.
        """
        ...

    def on_removed(self) -> None:
        """Called when a peer reports that this member was removed from the cluster."""
        ...

    def on_partial_message(self, member: str) -> None:
        """Called when bytes from `member` have arrived that do not yet complete a message."""
        ...

    def receive(self, member: str, message: Message) -> None:
        """Handle a Raft message from `member`, whose identity the link has verified."""
        ...


class PeerLink(Protocol):
    """Sends Raft messages to members by name; they may be lost or reordered, never doubled."""

    def set_peers(self, configuration: MemberConfiguration) -> None:
        """Keep connections to the members of `configuration` from now on."""
        ...

    def send(self, member: str, message: Message) -> bool:
        """Queue a message for `member`; return False if it had to be dropped. Never blocks."""
        ...

    def reset_connections(self) -> None:
        """End the outgoing connections, drop what is queued on them, and dial again."""
        ...

    async def run(self, receiver: LinkReceiver) -> None:
        """Keep connections to all members, until cancelled."""
        ...
