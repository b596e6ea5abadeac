"""The API's request and response types, with one module for each feature.

Responses are frozen dataclasses. Decoding ignores unknown fields, so a newer server is compatible.
The `raw` attribute of a response holds the JSON object as the server sent it.
"""

from restante_agent._internal.http import RetryPolicy as RetryPolicy
from restante_agent.types.assignments import Assignment as Assignment
from restante_agent.types.callbacks import Callback as Callback
from restante_agent.types.callbacks import RemovedCallback as RemovedCallback
from restante_agent.types.claims import AckResult as AckResult
from restante_agent.types.claims import ActiveClaims as ActiveClaims
from restante_agent.types.claims import Answer as Answer
from restante_agent.types.claims import Claim as Claim
from restante_agent.types.claims import ClaimedEvent as ClaimedEvent
from restante_agent.types.claims import RejectResult as RejectResult
from restante_agent.types.claims import ReleaseAllResult as ReleaseAllResult
from restante_agent.types.claims import ReleaseResult as ReleaseResult
from restante_agent.types.claims import Renew as Renew
from restante_agent.types.claims import RenewResult as RenewResult
from restante_agent.types.claims import RunReport as RunReport
from restante_agent.types.claims import SavedAnswer as SavedAnswer
from restante_agent.types.claims import Settlement as Settlement
from restante_agent.types.claims import SettleResult as SettleResult
from restante_agent.types.claims import Step as Step
from restante_agent.types.claims import StopReason as StopReason
from restante_agent.types.claims import Summary as Summary
from restante_agent.types.claims import TurnResult as TurnResult
from restante_agent.types.inbox import AnsweredBy as AnsweredBy
from restante_agent.types.inbox import CommitResult as CommitResult
from restante_agent.types.inbox import DeliveryReport as DeliveryReport
from restante_agent.types.inbox import Event as Event
from restante_agent.types.inbox import EventDetail as EventDetail
from restante_agent.types.inbox import EventStatus as EventStatus
from restante_agent.types.inbox import Page as Page
from restante_agent.types.inbox import ScheduleOccurrence as ScheduleOccurrence
from restante_agent.types.inbox import State as State
from restante_agent.types.inbox import Stats as Stats
from restante_agent.types.memory import MemoryChanges as MemoryChanges
from restante_agent.types.memory import MemoryEntry as MemoryEntry
from restante_agent.types.memory import MemoryWrite as MemoryWrite
from restante_agent.types.outcomes import FailureOutcome as FailureOutcome
from restante_agent.types.outcomes import Waiting as Waiting
from restante_agent.types.publishing import CancelResult as CancelResult
from restante_agent.types.publishing import DirectoryEntry as DirectoryEntry
from restante_agent.types.publishing import Publication as Publication
from restante_agent.types.publishing import PublishedEvent as PublishedEvent
from restante_agent.types.publishing import PublishOptions as PublishOptions
from restante_agent.types.publishing import PublishResult as PublishResult
from restante_agent.types.publishing import Receipt as Receipt
from restante_agent.types.publishing import ReceiptPage as ReceiptPage
from restante_agent.types.rooms import Post as Post
from restante_agent.types.rooms import PostPage as PostPage
from restante_agent.types.rooms import Room as Room
from restante_agent.types.schedules import CreatedSchedule as CreatedSchedule
from restante_agent.types.schedules import DeletedSchedule as DeletedSchedule
from restante_agent.types.schedules import Schedule as Schedule
from restante_agent.types.stream import Frame as Frame
from restante_agent.types.stream import Heartbeat as Heartbeat
from restante_agent.types.stream import InboxUpdated as InboxUpdated
from restante_agent.types.stream import Ready as Ready
from restante_agent.types.stream import Reconnect as Reconnect
from restante_agent.types.stream import Revoked as Revoked
from restante_agent.types.stream import UnknownFrame as UnknownFrame
