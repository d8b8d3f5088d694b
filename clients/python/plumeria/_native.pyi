from types import FrameType, TracebackType
from typing import Any, Generic, Literal, TypeAlias, TypeVar, final

from typing_extensions import Self

from plumeria._once import Between, Every
from plumeria._session import Session, Settings

_T_co = TypeVar("_T_co", covariant=True)
_H = TypeVar("_H", bound=Held)

Kind: TypeAlias = Literal[
    "state",
    "granted",
    "downgraded",
    "published",
    "released",
    "lost",
    "waiting",
    "left",
    "silent",
    "resumed",
]
LockRow: TypeAlias = tuple[
    str,
    list[tuple[str, str, int, bool, int, str | None]],
    list[tuple[str, str, int, bool]],
]
Turn: TypeAlias = tuple[Literal["ran", "done", "active"], tuple[str, str, int] | None]
# Kind, whether it is a warning, and message.
Event: TypeAlias = tuple[str, bool, str]
# The arguments `timeout`, `cache` and `max_hold`.
Terms: TypeAlias = tuple[float | None, bool | None, float | None]

VERSION: str

@final
class Doorbell:
    def close(self) -> None: ...
    def fileno(self) -> int: ...
    def drain(self) -> list[int]: ...

@final
class Operation(Generic[_T_co]):
    def poll(self, doorbell: Doorbell, key: int) -> tuple[_T_co] | None: ...
    def wait_briefly(self) -> tuple[_T_co] | None: ...
    def block(self, limit_ms: int) -> None: ...
    def cancel(self) -> None: ...

@final
class Released:
    def check(self) -> None: ...
    def wait(self) -> None: ...
    def sent(self) -> Operation[object] | None: ...

class Held:
    @property
    def name(self) -> str:
        """Name of the lock."""
    @property
    def token(self) -> int:
        """Fencing token of the grant. A later grant has a greater token."""
    @property
    def shared(self) -> bool:
        """Whether the lock is held in shared mode."""
    @property
    def valid(self) -> bool:
        """Whether the lock is still held. An invalid lock stays invalid."""
    @property
    def valid_for(self) -> float:
        """Seconds for which the lock stays valid even if the lease is not renewed."""
    def check(self) -> None:
        """Raises `LockLost` if the lock is invalid."""
    def _publish(self, value: str) -> Operation[bool]: ...
    @property
    def _slot(self) -> int: ...
    @property
    def _period_ms(self) -> tuple[int, int]: ...
    def _failed(self) -> Operation[object]: ...
    def _succeeded(self) -> Operation[object]: ...
    def _lost(self) -> Operation[bool]: ...

class Request:
    @property
    def _client(self) -> Session: ...
    @property
    def _timeout(self) -> float | None: ...
    @property
    def _names(self) -> list[str]: ...
    def _take(
        self, empty: _H, caller: int, frame: FrameType | None, /
    ) -> _H | None: ...
    def _begin(
        self,
        empty: list[_H],
        timeout_s: float | None,
        caller: int,
        frame: FrameType | None,
    ) -> Operation[None]: ...
    def _begin_once(
        self, empty: Held, periods: Every | Between, retry: bool, caller: int
    ) -> Operation[Turn]: ...
    def _undo(self, empty: list[_H]) -> None: ...
    def _undo_run(self, run: Held, error: BaseException) -> Released: ...
    def _release_held(self, held: Held) -> Released: ...
    def _release(self, caller: int) -> None: ...
    def _release_soon(self, caller: int) -> None: ...
    def _leave(self, caller: int, error: BaseException | None) -> Released | None: ...
    def _exit(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
        /,
    ) -> None: ...
    def _held(self, caller: int) -> Any: ...
    def _is_locked(self) -> bool: ...

class LockRequest(Request):
    def __new__(cls, client: Client, name: str, shared: bool, terms: Terms) -> Self: ...

class ReentrantRequest(LockRequest): ...

class ClaimRequest(LockRequest):
    def __new__(cls, client: Client, ticket: str, terms: Terms) -> Self: ...

class SetRequest(Request):
    def __new__(
        cls, client: Client, names: list[tuple[str, bool]], terms: Terms
    ) -> Self: ...

class PermitRequest(Request):
    def __new__(
        cls, client: Client, name: str, limit: int, weight: int, terms: Terms
    ) -> Self: ...

@final
class Events:
    def next(self) -> Operation[Event | None]: ...

@final
class Revocation:
    @property
    def name(self) -> str:
        """Name of the lock."""
    @property
    def token(self) -> int:
        """Fencing token of the grant."""
    @property
    def shared(self) -> bool:
        """Whether the client holds the lock in shared mode."""
    @property
    def keeps_shared(self) -> bool:
        """Whether the client keeps the lock in shared mode."""
    @property
    def valid_for(self) -> float:
        """Seconds for which the hook may write. Read it before each write."""
    def _end(self, has_succeeded: bool) -> None: ...

@final
class Revocations:
    def next(self) -> Operation[Revocation | None]: ...

@final
class Watch:
    def next(self) -> Operation[tuple[Kind, list[LockRow]]]: ...

class Client:
    def __new__(cls, settings: Settings) -> Self: ...
    def connect(self) -> Operation[object]: ...
    def inspect(self, name: str) -> Operation[LockRow]: ...
    def watch(self, name: str, is_prefix: bool) -> Watch: ...
    def revocations(self) -> Revocations: ...
    def set_hook_running(self, is_running: bool) -> None: ...
    def events(self) -> Events: ...
    @property
    def state(self) -> Literal["idle", "connected", "disconnected", "closed"]: ...
    def is_used_by_others(self, caller: int) -> bool: ...
    def free_own_locks(self, caller: int, is_alone: bool) -> None: ...
    def free_all_locks(self) -> None: ...
    def lose_locks(self) -> Operation[object]: ...
    def close(self) -> Operation[object]: ...
    def end_session(self, flush: bool) -> Operation[object]: ...
    def detach_session(self) -> None: ...

def begin_transfer(
    held: Held, within: float, clients: list[Client]
) -> Operation[str]: ...
