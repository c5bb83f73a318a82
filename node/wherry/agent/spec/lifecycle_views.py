"""The agent's views of probes, hooks and restart rules. Pure."""

from wherry.api.objects import View


class ExecAction(View, frozen=True, kw_only=True):
    """A command to run in the container."""

    command: list[str] = []


class HttpHeader(View, frozen=True, kw_only=True):
    """A header of an HTTP probe or hook."""

    name: str = ""
    value: str = ""


class HttpGetAction(View, frozen=True, kw_only=True):
    """The `httpGet` of a probe or hook; `port` is a number or a container port's name."""

    path: str = "/"
    port: int | str = 0
    host: str = ""
    scheme: str = "HTTP"
    http_headers: list[HttpHeader] = []


class TcpSocketAction(View, frozen=True, kw_only=True):
    """The `tcpSocket` of a probe, which passes if the connection opens."""

    port: int | str = 0
    host: str = ""


class GrpcAction(View, frozen=True, kw_only=True):
    """A `grpc.health.v1` check."""

    port: int = 0
    service: str = ""


class SleepAction(View, frozen=True, kw_only=True):
    """The `sleep` action of a lifecycle hook."""

    seconds: int = 0


class Probe(View, frozen=True, kw_only=True):
    """A liveness, readiness or startup probe, with the API's defaults."""

    exec: ExecAction | None = None
    http_get: HttpGetAction | None = None
    tcp_socket: TcpSocketAction | None = None
    grpc: GrpcAction | None = None
    initial_delay_seconds: int = 0
    timeout_seconds: int = 1
    period_seconds: int = 10
    success_threshold: int = 1
    failure_threshold: int = 3
    termination_grace_period_seconds: int | None = None


class LifecycleHandler(View, frozen=True, kw_only=True):
    """A postStart or preStop hook."""

    exec: ExecAction | None = None
    http_get: HttpGetAction | None = None
    sleep: SleepAction | None = None


class Lifecycle(View, frozen=True, kw_only=True):
    """A container's `.lifecycle`: its postStart and preStop hooks, and its stop signal."""

    post_start: LifecycleHandler | None = None
    pre_stop: LifecycleHandler | None = None
    stop_signal: str = ""


class ExitCodes(View, frozen=True, kw_only=True):
    """The condition of a restart rule; `operator` is In or NotIn."""

    operator: str = "In"
    values: list[int] = []


class RestartRule(View, frozen=True, kw_only=True):
    """Entry of `.restartPolicyRules`; `action` is Restart or RestartAllContainers."""

    action: str = ""
    exit_codes: ExitCodes = ExitCodes()
