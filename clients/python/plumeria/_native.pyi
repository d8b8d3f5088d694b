from types import TracebackType
from typing import Any, Generic, Literal, TypeAlias, TypeVar, final

from typing_extensions import Self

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
Turn: TypeAlias = tuple[
    Granted | None, Literal["ran", "done", "active"], tuple[str, str, int] | None
]

VERSION: str

@final
class Doorbell:
    @property
    def inherited(self) -> bool: ...
    def fileno(self) -> int: ...
    def drain(self) -> list[int]: ...

@final
class Operation(Generic[_T_co]):
    def poll(self, doorbell: Doorbell, key: int) -> tuple[_T_co] | None: ...
    def block(self, limit_ms: int) -> None: ...
    def cancel(self) -> None: ...

@final
class Granted: ...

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
    def _period_start_ms(self) -> int: ...
    def _succeeded(self) -> Operation[object]: ...
    def _lost(self) -> Operation[bool]: ...

class Request:
    def __new__(
        cls,
        client: Client,
        names: str | list[tuple[str, bool]] | tuple[str, int, int],
        shared: bool | None,
        timeout_s: float | None,
        cache: bool,
        max_hold_s: float | None,
        is_reentrant: bool,
        /,
    ) -> Self: ...
    @property
    def _client(self) -> Session: ...
    @property
    def _timeout(self) -> float | None: ...
    @property
    def _names(self) -> list[str]: ...
    def _take(self, empty: _H, owner: int, is_block: bool, /) -> _H | None: ...
    def _begin(self, timeout_s: float | None, owner: int) -> Operation[Granted]: ...
    def _begin_once(
        self, period_s: float, offset_s: float, retry: bool
    ) -> Operation[Turn]: ...
    def _record(
        self, granted: Granted, empty: list[_H], owner: int, is_block: bool
    ) -> None: ...
    def _give(self, owner: int, error: BaseException | None, /) -> None: ...
    def _give_held(self, held: Held) -> None: ...
    def _exit(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
        /,
    ) -> None: ...
    def _held(self, owner: int) -> Any: ...
    def _is_locked(self) -> bool: ...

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
    def owners(self) -> list[int]: ...
    def free_locks(self, owner: int | None) -> None: ...
    def close(self) -> Operation[object]: ...
    def end_session(self, flush: bool) -> Operation[object]: ...
    def detach_session(self) -> None: ...
