"""What the errors of S3 mean for a request.

The client, obstore, sorts errors by their status alone, so a conflict that passes looks like an existing object, and a
missing bucket like a missing object. The code in the body of the response tells them apart, and obstore shows that
only in the text of its exception.

Source: "Error responses" and "PutObject" in the API reference of Amazon S3.
"""

import re
from dataclasses import dataclass
from typing import Final

# The request had no effect, and the same request may succeed.
_TEMPORARY_CODES: Final = (
    # The body was damaged or cut off on its way.
    *("BadDigest", "XAmzContentSHA256Mismatch", "XAmzContentChecksumMismatch", "IncompleteBody", "RequestTimeout"),
    # Another request for this object was in progress, and may still fail.
    *("ConditionalRequestConflict", "OperationAborted"),
    # The first has the status 400. A deletion reports the others in a response with the status 200.
    *("KMS.ThrottlingException", "ThrottlingException", "InternalError", "ServiceUnavailable", "SlowDown"),
)
_LOGIN: Final = "Check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
_TOKEN: Final = "Renew the temporary login and its AWS_SESSION_TOKEN"
_REGION: Final = "Set AWS_REGION to the region of the bucket"
_FULL: Final = "The bucket is full; give it more room, or shorten backups.keep"
_REMEDIES: Final = {
    "AccessDenied": "Give this login the rights in docs/operations/backup-storage.md",
    "AuthorizationHeaderMalformed": _REGION,
    "ExpiredToken": _TOKEN,
    "IllegalLocationConstraintException": _REGION,
    "InvalidAccessKeyId": _LOGIN,
    "InvalidDigest": "Check for a proxy that changes the headers of requests",
    "InvalidToken": _TOKEN,
    "NoSuchBucket": "Create the bucket, or correct its name",
    "PermanentRedirect": _REGION,
    "QuotaExceeded": _FULL,
    "RequestTimeTooSkewed": "Correct the clock of this machine",
    "SignatureDoesNotMatch": _LOGIN,
    "TokenRefreshRequired": _TOKEN,
    "XMinioAdminBucketQuotaExceeded": _FULL,
}
_BROKEN_CONNECTION: Final = re.compile(r"error sending request|response body")
# S3 may send the status 200 before a listing or a deletion fails, and then ends the XML early.
_INVALID_ANSWER: Final = re.compile(r"Got invalid \w+ response")
_STATUS: Final = re.compile(r"status code: (\d{3})")
_CODE: Final = re.compile(r"<Code>([\w.]+)</Code>|\(code: ([\w.]+)\)")


@dataclass(frozen=True)
class S3Error:
    """An exception of obstore, taken apart."""

    text: str
    # Without a response, the status is 0. The code is empty if no response names one.
    status: int
    code: str
    is_timeout: bool

    @classmethod
    def parse(cls, exception: Exception) -> "S3Error":
        """Read the text of an exception."""
        text = " ".join(str(exception).partition("Debug source")[0].split())
        status, code = _STATUS.search(text), _CODE.search(text)
        is_timeout = "kind: Timeout" in str(exception)
        return cls(text, int(status[1]) if status else 0, (code[1] or code[2]) if code else "", is_timeout)

    @property
    def is_unanswered(self) -> bool:
        """Whether the connection has failed, broken or stalled before the end of the answer."""
        return not self.status and (self.is_timeout or bool(_BROKEN_CONNECTION.search(self.text)))

    @property
    def is_not_implemented(self) -> bool:
        """Whether the provider says that it lacks a feature."""
        return self.status == 501 or self.code == "NotImplemented"

    @property
    def is_temporary(self) -> bool:
        """Whether to repeat the request. That is also safe after a broken connection, because no upload overwrites."""
        is_overloaded = self.status in (408, 429) or (self.status >= 500 and self.status not in (501, 507))
        is_garbled = not self.status and bool(_INVALID_ANSWER.search(self.text))
        return is_overloaded or is_garbled or self.code in _TEMPORARY_CODES or self.is_unanswered

    @property
    def may_lack_feature(self) -> bool:
        """Whether the provider may not know a header. Such providers answer with various codes, or with none."""
        return self.status in (400, 501) and not self.is_temporary and self.code not in _REMEDIES

    @property
    def advice(self) -> str:
        """What to do about it."""
        if self.is_unanswered:
            outcome = "No answer came in time" if self.is_timeout else "The connection failed"
            return f"{outcome}, and the request was repeated without success. Check the network and AWS_ENDPOINT_URL"
        if self.is_temporary:
            return "The request was repeated without success"
        if self.status == 507:
            return _FULL
        return _REMEDIES.get(self.code, "Check the bucket and the AWS_* variables")
