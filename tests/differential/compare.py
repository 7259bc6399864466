"""Compares what one connection has received from Mosquitto and from Rollcall after one burst.

Each allowed difference is a function that removes it from both sides. Its title is a row in
`docs/reference/compatibility.md`.
"""

from collections import Counter
from dataclasses import replace

from player import CLOSED
from scripts import QOS_2_MARK
from wire import Answer, Message

SESSION_TAKEN_OVER = Answer("DISCONNECT", 0, (0x8E,))
PACKET_ID_NOT_FOUND = (0x92,)


def answers(items):
    return [item for item in items if isinstance(item, Answer)]


def messages(items):
    return [item for item in items if isinstance(item, Message)]


def map_messages(items, change):
    return [change(item) if isinstance(item, Message) else item for item in items]


def sort_messages(items, key):
    """Sorts the messages within the positions that messages have."""
    ordered = iter(sorted(messages(items), key=key))
    return map_messages(items, lambda _: next(ordered))


def ignore_unknown_id_code(expected, actual, _is_persistent):
    def is_for_unknown_id(item):
        return isinstance(item, Answer) and item.kind == "PUBCOMP" and item.codes == PACKET_ID_NOT_FOUND

    return expected, [replace(item, codes=()) if is_for_unknown_id(item) else item for item in actual]


def ignore_disconnect_in_takeover(expected, actual, _is_persistent):
    return expected, [item for item in actual if item != SESSION_TAKEN_OVER]


def ignore_own_will(expected, actual, _is_persistent):
    last_two = expected[-2:]
    is_own_will = last_two[1:] == [CLOSED] and any(each.payload.startswith("will") for each in messages(last_two))
    if is_own_will and last_two[0] not in actual:
        return [*expected[:-2], CLOSED], actual
    return expected, actual


def ignore_messages_left_in_inbox(expected, actual, is_persistent):
    """Mosquitto sends them again on the next connection, so that is where they are compared."""
    if not is_persistent:
        return expected, actual
    if any(answer.kind == "CONNACK" for answer in answers(expected)):
        sent_for_first_time = Counter(messages(actual)) - Counter(messages(expected))

        def clear_dup(message):
            first_copy = replace(message, dup=False)
            if not message.dup or not sent_for_first_time[first_copy]:
                return message
            sent_for_first_time[first_copy] -= 1
            return first_copy

        expected = map_messages(expected[::-1], clear_dup)[::-1]
    if CLOSED in expected:
        expected = list(expected)
        for message in (Counter(messages(expected)) - Counter(messages(actual))).elements():
            if message.qos:
                del expected[len(expected) - 1 - expected[::-1].index(message)]
    return expected, actual


def count_requests_before_messages(items):
    """Returns for each distinct message how many CONNACKs, SUBACKs and UNSUBACKs precede each of its copies."""
    counts = {}
    seen = 0
    for item in items:
        if isinstance(item, Message):
            counts.setdefault(item, []).append(seen)
        else:
            seen += item.kind in ("CONNACK", "SUBACK", "UNSUBACK")
    return counts


def ignore_position_among_answers(expected, actual, _is_persistent):
    """A message may still not overtake the CONNACK, a SUBACK or an UNSUBACK."""
    earliest = count_requests_before_messages(expected)
    for message, counts in count_requests_before_messages(actual).items():
        if any(count < least for count, least in zip(counts, earliest.get(message, []), strict=False)):
            return expected, actual
    return [answers(items) + messages(items) for items in (expected, actual)]


def ignore_order_of_retained_topics(expected, actual, _is_persistent):
    def sort_runs(items):
        runs = [[]]
        for item in items:
            if isinstance(item, Message) and item.retain:
                runs[-1].append(item)
            else:
                runs += [[item], []]
        return [item for run in runs for item in sort_messages(run, lambda message: message.topic)]

    return sort_runs(expected), sort_runs(actual)


def ignore_order_across_qos(expected, actual, is_persistent):
    if not is_persistent:
        return expected, actual

    def path(message):
        return (message.qos > 0, message.qos > 0 and QOS_2_MARK in message.payload)

    return [sort_messages(items, path) for items in (expected, actual)]


ALLOWED_DIFFERENCES = {
    "PUBREL for an unknown packet id": ignore_unknown_id_code,
    "DISCONNECT in a takeover": ignore_disconnect_in_takeover,
    "A client's own will": ignore_own_will,
    "Messages at the end of a connection": ignore_messages_left_in_inbox,
    "Messages among answers": ignore_position_among_answers,
    "Order across QoS levels": ignore_order_across_qos,
    "Order of retained topics": ignore_order_of_retained_topics,
}


def are_equal(expected, actual, is_persistent, titles):
    for title in titles:
        expected, actual = ALLOWED_DIFFERENCES[title](expected, actual, is_persistent)
    return expected == actual


def explain(expected, actual, is_persistent):
    """Returns the titles of the allowed differences that occur, or `None` if there is any other."""
    if expected == actual:
        return []
    needed = list(ALLOWED_DIFFERENCES)
    if not are_equal(expected, actual, is_persistent, needed):
        return None
    for title in ALLOWED_DIFFERENCES:
        others = [other for other in needed if other != title]
        if are_equal(expected, actual, is_persistent, others):
            needed = others
    return needed
