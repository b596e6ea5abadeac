"""Run callback challenges from start to finish.

One transaction counts and commits a challenge. The request is sent with no transaction open, and a
second transaction records the result. If the process dies in between, the challenge counts as
unanswered and can be repeated.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from dataclasses import KW_ONLY, dataclass
from datetime import datetime
from typing import TypeVar

from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.audit.entries import AuditContext
from restante.callbacks.callbacks import CallbackTransition, lock_callback
from restante.callbacks.challenge import (
    CHALLENGE_TIMEOUT_SECONDS,
    NO_SECRET,
    Challenge,
    ChallengeFailure,
    ChallengeResult,
    check_response,
)
from restante.callbacks.registration import approval, host_limit, manage, refusals
from restante.callbacks.secrets import CallbackSecrets
from restante.egress.client import Egress, EgressResponse
from restante.egress.errors import CallFailed, CertificateExpired, EgressRefused
from restante.egress.policy import Policy, Purpose, check_url
from restante.egress.url import parse_url
from restante.errors import ChallengeFailed, IdempotencyInFlight, RateLimited
from restante.ids import Prefix, parse_id
from restante.inbox.publishing.idempotency import replay_or_reserve, store_result
from restante.models.callbacks import AddressClass, Callback, NetworkCause, VerifiedEndpoint
from restante.permissions.principal import Principal
from restante.permissions.roles import Permission
from restante.semaphore import FairSemaphore, Owner
from restante.storage.clock import database_now
from restante.storage.transaction import Database

log = logging.getLogger("restante.callbacks")

UNREACHABLE_SECONDS = 5.5
"""Every network failure is reported after this time, so that timing does not reveal its cause."""
MAX_CONCURRENT_CHALLENGES = 32
"""The limit per process. A running challenge occupies a request, but no database connection."""
WAIT_SECONDS = 30
"""How long a registration waits for the other challenges of its process, and then of its host."""
POLLS_PER_SECOND = 4
_BUSY = "Too many callback challenges and tests are in progress. Retry in a few seconds."
_REGISTER_AGAIN = "register the callback again"

T = TypeVar("T")
Sleep = Callable[[float], None]


@dataclass(frozen=True, slots=True)
class RegistrationKey:
    """A request's Idempotency-Key and the hash of its content."""

    key: str
    request_hash: bytes


@dataclass(eq=False, repr=False)
class Challenger:
    """The runner of challenges. Create one per process, and call it with no transaction open."""

    database: Database
    egress: Egress
    secrets: CallbackSecrets
    _: KW_ONLY
    sleep: Sleep = time.sleep
    clock: Callable[[], float] = time.monotonic

    def __post_init__(self) -> None:
        self._slots = FairSemaphore(MAX_CONCURRENT_CHALLENGES)
        # A tenant's registrations all lock its row, so they queue here without a connection.
        self._starts = FairSemaphore(MAX_CONCURRENT_CHALLENGES, get_share=lambda _: 1)

    @property
    def policy(self) -> Policy:
        """Return the egress policy that URLs are checked against."""
        return self.egress.policy

    def register(
        self,
        agent: Principal,
        config: manage.CallbackConfig,
        *,
        secret: str,
        audit: AuditContext,
        key: RegistrationKey | None = None,
    ) -> tuple[Callback, bool]:
        """Challenge a URL, and create or update the agent's callback for it.

        Returns:
            The callback, and whether this replays a request with the same idempotency key.

        Raises:
            ChallengeFailed: The challenge failed. See `manage.finish_registration`.
            CallbackConflict, RateLimited, ValidationFailed: See `manage.register`.
        """

        def begin(session: Session) -> manage.Registration | Callback:
            if key and (stored := replay_or_reserve(session, agent, key.key, key.request_hash)):
                return _replay_registration(session, agent, *stored.split())
            pending = manage.register(
                session, agent, self.secrets, config, secret=secret, audit=audit
            )
            deadline = pending.challenge.ends_at.isoformat()
            store(session, pending.challenge.callback_id, ChallengeFailure.UNREACHABLE, deadline)
            return pending

        def end(session: Session, pending: manage.Registration) -> tuple[Callback, str | None]:
            hook, reason = manage.finish_registration(
                session, agent, self.secrets, pending, result, audit=audit
            )
            store(session, hook.id, reason or "")
            return hook, reason

        def store(session: Session, callback_id: bytes, reason: str, deadline: str = "") -> None:
            if key is not None:
                store_result(session, agent, key.key, f"{callback_id.hex()} {reason} {deadline}")

        with self.acquire_slot(agent.tenant_id, agent.id, wait=WAIT_SECONDS):
            pending = self._begin(agent.tenant_id, begin)
            if isinstance(pending, Callback):
                return pending, True
            result = self._send(agent.tenant_id, pending.challenge)
            hook, reason = self.database.run(lambda s: end(s, pending))
        if reason is not None:
            raise _challenge_error(hook, reason, result.detail, _REGISTER_AGAIN)
        return hook, False

    def rechallenge(self, agent: Principal, callback_id: bytes, *, audit: AuditContext) -> Callback:
        """Challenge one of the agent's callbacks again. Raises NotFound and the errors of `register`."""

        def begin(session: Session) -> Challenge:
            hook = lock_callback(session, agent.tenant_id, callback_id, agent_id=agent.id)
            return manage.start_challenge(session, hook, self.secrets)

        return self._run(agent.tenant_id, begin, audit=audit, member=agent.id)

    def rechallenge_as_admin(self, admin: AdminCaller, public_id: str) -> Callback:
        """Challenge a callback again on behalf of an administrator, like `rechallenge`."""

        def begin(session: Session) -> Challenge:
            admin.require(Permission.CALLBACKS_WRITE)
            hook = lock_callback(session, admin.tenant_id, parse_id(Prefix.CALLBACK, public_id))
            return manage.start_challenge(session, hook, self.secrets)

        return self._run(admin.tenant_id, begin, audit=admin.audit)

    def change(
        self,
        agent: Principal,
        public_id: str,
        build_config: Callable[[Callback], manage.CallbackConfig],
        *,
        audit: AuditContext,
    ) -> Callback:
        """Update a callback, and challenge it if needed. Raises the same errors as `rechallenge`.

        Args:
            build_config: A function from the current callback to its new configuration.
        """

        def begin(session: Session) -> Challenge | Callback:
            callback_id = parse_id(Prefix.CALLBACK, public_id)
            hook = lock_callback(session, agent.tenant_id, callback_id, agent_id=agent.id)
            config = build_config(hook)
            needs_challenge = not config.matches(hook)
            manage.update(session, hook, self.secrets, config, audit=audit)
            return manage.start_challenge(session, hook, self.secrets) if needs_challenge else hook

        return self._run(agent.tenant_id, begin, audit=audit, member=agent.id)

    def _run(
        self,
        tenant_id: bytes,
        begin: Callable[[Session], Challenge | Callback],
        *,
        audit: AuditContext,
        member: bytes = b"",
    ) -> Callback:
        """Send the challenge that `begin` starts, if any, and record it. Raises ChallengeFailed."""
        with self.acquire_slot(tenant_id, member):
            challenge = self._begin(tenant_id, begin)
            if isinstance(challenge, Callback):
                return challenge
            result = self._send(tenant_id, challenge)
            hook = self.database.run(
                lambda s: approval.record_challenge(s, tenant_id, challenge, result, audit=audit)
            )
        if (reason := hook.challenge_reason) is not None:
            raise _challenge_error(hook, reason, result.detail, "retry the challenge")
        return hook

    def _begin(self, tenant_id: bytes, work: Callable[[Session], T]) -> T:
        """Run the transaction that starts a challenge, and repeat it while the host is busy."""
        for _ in range(WAIT_SECONDS * POLLS_PER_SECOND):
            try:
                with self._starts.hold(Owner(tenant_id, b""), timeout=WAIT_SECONDS, message=_BUSY):
                    return self.database.run(work)
            except host_limit.HostBusy:
                self.egress.before_wait()
                self.sleep(1 / POLLS_PER_SECOND)
        raise RateLimited(
            "The callback's host is still answering other challenges. Retry in a few seconds.",
            retry_after_seconds=2,
        )

    def _send(self, tenant_id: bytes, challenge: Challenge) -> ChallengeResult:
        """Send a challenge, and count its result even if the callback has changed since."""
        started = self.clock()
        result = self.post(tenant_id, challenge)
        if result.reason is ChallengeFailure.UNREACHABLE and result.detail is None:
            self.pad_failure_time(started)
        has_passed = result.reason is None
        self.database.run(lambda s: host_limit.count_result(s, challenge, has_passed=has_passed))
        return result

    def post(
        self, tenant_id: bytes, challenge: Challenge, *, keep_alive: bool = False
    ) -> ChallengeResult:
        """Send a challenge and check the response. `keep_alive` shares the deliveries' connections."""
        if not challenge.secrets:
            return NO_SECRET
        is_named = self.policy.is_explicitly_allowed(parse_url(challenge.url), Purpose.CALLBACK)
        try:
            response = self.egress.send(
                "POST",
                challenge.url,
                headers={**challenge.gateway_headers, "Content-Type": "application/json"},
                body=challenge.body,
                total_seconds=CHALLENGE_TIMEOUT_SECONDS,
                keep_for=challenge.callback_id if keep_alive else None,
                tenant_id=tenant_id,
            )
        except (EgressRefused, CallFailed) as error:
            cause = classify_egress_error(error)
            return ChallengeResult(
                ChallengeFailure.UNREACHABLE,
                note=describe_egress_error(error),
                cause=cause,
                detail=refusals.NETWORK_MESSAGES[cause] if is_named else None,
            )
        reason = check_response(challenge, response)
        endpoint = None if reason else describe_endpoint(self.policy, challenge.url, response)
        shows_status = is_named and reason is ChallengeFailure.STATUS
        detail = refusals.explain_status(response.status) if shows_status else None
        return ChallengeResult(reason, endpoint, detail=detail)

    def activate(
        self,
        admin: AdminCaller,
        public_id: str,
        transition: CallbackTransition,
        *,
        reason: str,
        expected: approval.ApprovalTerms,
    ) -> Callback:
        """Check a callback's URL again, then approve or resume it. See `check_url` and `apply_decision`.

        A suspended callback is challenged first. If that fails, it becomes active but paused.
        """
        approval.check_reason(reason)
        hook, needs_change = self.database.run(
            lambda s: approval.check_decision(s, admin, public_id, transition)
        )
        expected.check(hook)
        if needs_change:
            self.check_url(hook.tenant_id, hook.url)
        if needs_change and transition is CallbackTransition.RESUME:
            with suppress(ChallengeFailed):
                self.rechallenge_as_admin(admin, public_id)
        return self.database.run(
            lambda s: approval.apply_decision(
                s, admin, public_id, transition, reason=reason, terms=expected
            )
        )

    def check_url(self, tenant_id: bytes, url: str) -> None:
        """Check a URL and its resolved addresses, without sending a request.

        Raises:
            CallbackRefused: The URL itself is not allowed.
            ChallengeFailed: The host does not resolve, or its addresses are not allowed.
        """
        started = self.clock()
        manage.check_callback_url(url, self.policy)
        try:
            self.egress.check(url, tenant_id=tenant_id)
        except (EgressRefused, CallFailed) as error:
            log.info(
                "The callback URL is not allowed or could not be resolved.",
                extra={"tag": "callback_verdict", "detail": describe_egress_error(error)},
            )
            self.pad_failure_time(started)
            reason = ChallengeFailure.UNREACHABLE
            raise ChallengeFailed(refusals.FAILURE_MESSAGES[reason], reason=reason.value) from None

    def acquire_slot(
        self, tenant_id: bytes, member: bytes = b"", *, wait: float = 0
    ) -> AbstractContextManager[None]:
        """Take a concurrency slot, or raise Overloaded. Call it before counting or writing anything."""
        self.egress.before_wait()  # Waiting requests must not block those that hold the slots.
        return self._slots.hold(Owner(tenant_id, member), timeout=wait, message=_BUSY)

    def pad_failure_time(self, started: float) -> None:
        """Sleep until `UNREACHABLE_SECONDS` after `started`."""
        self.sleep(max(0.0, started + UNREACHABLE_SECONDS - self.clock()))


def classify_egress_error(error: EgressRefused | CallFailed) -> NetworkCause:
    """Return the cause of an egress error."""
    if isinstance(error, EgressRefused):
        return NetworkCause.BLOCKED
    if isinstance(error, CertificateExpired):
        return NetworkCause.TLS_EXPIRED
    return NetworkCause(error.cause.value)


def describe_egress_error(error: EgressRefused | CallFailed) -> str:
    """Describe an egress error for the server's administrator. Tenants must not see it."""
    if isinstance(error, EgressRefused):
        return f"blocked ({error.reason}): {error.note}"
    return f"failed ({error.cause}): {error.note}"


def describe_endpoint(policy: Policy, url: str, response: EgressResponse) -> VerifiedEndpoint:
    """Describe the endpoint that sent a response."""
    target, certificate = check_url(url, policy), response.certificate
    allowed = policy.is_explicitly_allowed(target, Purpose.CALLBACK)
    if allowed or policy.allowlist.find_network(response.address) is not None:
        address = AddressClass.ALLOWED
    else:
        versions = {4: AddressClass.PUBLIC_IPV4, 6: AddressClass.PUBLIC_IPV6}
        address = versions[response.address.version]
    return VerifiedEndpoint(
        address,
        () if certificate is None else certificate.names,
        None if certificate is None else certificate.expires_at,
        round(response.seconds * 1000),
    )


def _replay_registration(
    session: Session, agent: Principal, stored_id: str, reason: str = "", deadline: str = ""
) -> Callback:
    """Repeat the result of a registration. It has a `deadline` until its challenge has ended."""
    hook = lock_callback(session, agent.tenant_id, bytes.fromhex(stored_id), agent_id=agent.id)
    if deadline and database_now(session) < datetime.fromisoformat(deadline):
        raise IdempotencyInFlight
    if reason:
        raise _challenge_error(hook, reason, None, f"{_REGISTER_AGAIN} with a new Idempotency-Key")
    return hook


def _challenge_error(hook: Callback, reason: str, detail: str | None, step: str) -> ChallengeFailed:
    message = detail or refusals.FAILURE_MESSAGES[ChallengeFailure(reason)]
    return ChallengeFailed(f"{message} Then {step}.", reason=reason, callback_id=hook.public_id)
