"""The parser of responses, with input in random pieces."""

import contextlib
import random

import pytest

from rondel._http import HEAD_BYTES_MAX, Reply, TransportError, parse_response

OK = b"HTTP/1.1 200 OK\r\n"
SIZED = OK + b"content-LENGTH: 5\r\n\r\nhello"
CHUNKS = OK + b"Transfer-Encoding: chunked\r\n\r\n"
CHUNKED = CHUNKS + b"2;x=y\r\nhe\r\n3\r\nllo\r\n0\r\nTrailer: 1\r\n\r\n"
KEEPS_ALIVE = {
    SIZED: True,
    CHUNKED: True,
    b"HTTP/1.1 100 Continue\r\n\r\n" + SIZED: True,
    SIZED.replace(b"1.1", b"1.0"): False,
    SIZED.replace(OK, OK + b"Connection: close\r\n"): False,
    OK + b"\r\nhello": False,
}


def parse(response: bytes, piece_size: int) -> Reply:
    parser = parse_response()
    reply = next(parser)
    while reply is None:
        reply = parser.send(response[:piece_size])
        response = response[piece_size:]
    return reply


def test_the_pieces_make_no_difference() -> None:
    for response, keeps_alive in KEEPS_ALIVE.items():
        for size in range(1, len(response) + 1):
            reply = parse(response, size)
            assert (reply.status, reply.body, reply.keeps_alive) == (200, b"hello", keeps_alive)


def test_surplus_bytes_end_the_connection() -> None:
    assert not parse(SIZED + b"H", 1000).keeps_alive


def test_a_truncated_response_is_never_returned() -> None:
    for response in (SIZED, CHUNKED):
        for end in range(len(response)):
            with pytest.raises(TransportError, match="closed"):
                parse(response[:end], 7)


def test_invalid_or_excessive_sizes_are_refused_at_once() -> None:
    endless = b"0" * 2 * HEAD_BYTES_MAX
    lengths = [b"-1", b"9" * 12, b"9" * 5000, b"5\r\nContent-Length: 4"]
    for response in [
        OK + endless,
        CHUNKS + endless,
        CHUNKS + b"fffffffff\r\n",
        *(SIZED.replace(b"5", length) for length in lengths),
    ]:
        with pytest.raises(TransportError) as raised:
            parse(response, 4096)
        assert raised.value.kind == "invalid_response"


def test_damaged_responses_raise_only_transport_errors() -> None:
    chance = random.Random(1)
    for _ in range(5000):
        response = bytearray(chance.choice(list(KEEPS_ALIVE)))
        for _ in range(chance.randint(1, 3)):
            at = chance.randrange(len(response))
            response[at : at + chance.randrange(3)] = chance.choices(
                b"\r\n :;-019f\0\xff", k=chance.randrange(3)
            )

        with contextlib.suppress(TransportError):
            parse(bytes(response), chance.randint(1, 100))
