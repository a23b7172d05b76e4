"""The model must accept all that the manual allows, and not one message more."""

import base64
import unittest
from collections import Counter

from markers import marker, numbers_in
from model import WINDOW, Message, Session, Tenant
from permissions import Permissions, Rule
from readers import Definition, Layout, Ledger, Reading
from retention import EXPIRY_MS, MAX_AGE_MS
from waiting import Violation

TOPIC = "m/1/v"


class Case(unittest.TestCase):
    def subscribe(self, client="d1", is_limited=True, **options):
        self.tenant = Tenant(**options)
        self.tenant.sessions[client] = Session(is_persistent=True, filters={"m/#": 2}, is_limited=is_limited)
        self.account = self.tenant.account_of(client)

    def publish(self, count, qos=1, size=10, sent=0, expires=False):
        first = len(self.tenant.messages)
        payload = "." * (size - len(TOPIC))
        burst = [Message(first + at, TOPIC, payload, qos, "p", expires, sent) for at in range(count)]
        for message in burst:
            self.tenant.publish(message)
        self.tenant.review()
        return burst

    def deliver(self, messages, connection=None):
        for message in messages:
            self.account.acknowledged(message, message.qos, connection)

    def assert_needs(self, last, others):
        """The account is short after `others`, and complete after `last`."""
        self.deliver(others)
        self.assertTrue(self.account.unexplained())
        self.deliver([last])
        self.assertFalse(self.account.unexplained())

    def assert_no_repeat(self, message):
        with self.assertRaisesRegex(Violation, "^repeated"):
            self.deliver([message])


class Discards(Case):
    def test_a_discarded_backlog_explains_neither_a_higher_count_nor_a_later_loss(self):
        self.subscribe()
        session = self.tenant.sessions["d1"]
        self.publish(3)
        self.tenant.end_session("d1")
        self.tenant.sessions["d1"] = session
        self.publish(1)
        self.account.check_drops(Counter(clean_start=3), are_exact=True)
        self.assertTrue(self.account.uncounted(Counter(clean_start=3), Counter()))
        with self.assertRaisesRegex(Violation, "^discarded too many"):
            self.account.check_drops(Counter(clean_start=4), are_exact=True)

    def test_totals_that_a_crash_left_without_entries_explain_no_later_discard(self):
        self.subscribe()
        self.account.unlisted_before = Counter(clean_start=5)
        self.publish(3)
        self.tenant.end_session("d1")
        self.assertTrue(self.account.uncounted_discards(Counter(), Counter(clean_start=7)))
        self.assertFalse(self.account.uncounted_discards(Counter(), Counter(clean_start=8)))

    def test_an_accepted_message_is_discarded_only_if_the_backlog_showed_it(self):
        for backlog, allowed in [(3, 3), (4, 4), (9, 5)]:
            self.subscribe()
            self.deliver(self.publish(5)[3:])
            self.account.allow_accepted_discards(backlog)
            self.tenant.end_session("d1")
            self.account.check_drops(Counter(session_deleted=allowed), are_exact=True)
            with self.assertRaisesRegex(Violation, "^discarded too many"):
                self.account.check_drops(Counter(session_deleted=allowed + 1), are_exact=True)


class Counts(Case):
    def test_each_discarded_message_is_counted_with_its_cause(self) -> None:
        self.subscribe()
        self.deliver(self.publish(4)[:1])
        self.tenant.end_session("d1", {"clean_start"})
        self.assertTrue(self.account.uncounted_discards(Counter(clean_start=2), Counter()))
        self.assertTrue(self.account.uncounted_discards(Counter(session_deleted=3), Counter()))
        self.assertFalse(self.account.uncounted_discards(Counter(clean_start=3), Counter()))

    def test_a_limit_may_count_only_the_excess_of_a_discarded_backlog(self) -> None:
        self.subscribe()
        self.tenant.limits["offline_messages"] = 10
        self.publish(11)
        self.tenant.end_session("d1", {"clean_start"})
        self.assertTrue(self.account.uncounted_discards(Counter(clean_start=10), Counter()))
        self.assertTrue(self.account.uncounted_discards(Counter(clean_start=9, offline_limit=2), Counter()))
        self.assertFalse(self.account.uncounted_discards(Counter(clean_start=10, offline_limit=1), Counter()))


class Markers(unittest.TestCase):
    def test_a_marker_is_found_as_it_is_and_in_base64(self) -> None:
        for number in (1, 12, 123):
            text = marker(number).encode()
            for form in (text, base64.b64encode(text), base64.b64encode(b"x" + text + b"...")):
                self.assertEqual(numbers_in(b'#7 "' + form + b'"'), {number})


class Limits(Case):
    def overfill(self, **options):
        self.subscribe(**options)
        self.tenant.limits["offline_messages"] = 10
        return self.publish(11)

    def test_a_queue_keeps_as_many_as_its_limit(self):
        burst = self.overfill()
        self.assert_needs(burst[1], burst[2:])

    def test_a_queue_does_not_drop_the_newest_instead(self):
        burst = self.overfill()
        self.assert_needs(burst[-1], burst[:-1])

    def test_a_connected_device_has_no_limit(self):
        burst = self.overfill(is_limited=False)
        self.assert_needs(burst[0], burst[1:])

    def test_qos_0_takes_no_place_in_a_queue(self):
        burst = self.overfill()
        self.publish(5, qos=0, sent=1)
        self.assert_needs(burst[1], burst[2:])

    def test_a_cluster_chooses_within_a_burst_but_keeps_the_number(self):
        burst = self.overfill(is_clustered=True)
        self.assert_needs(burst[0], burst[1:-1])

    def test_a_cluster_keeps_the_newer_burst(self):
        older = self.overfill(is_clustered=True)
        [newer] = self.publish(1, sent=1)
        self.assert_needs(newer, older)

    def test_a_group_keeps_as_many_as_its_limit(self):
        self.subscribe("g1")
        self.tenant.declared["g"] = 50
        burst = self.publish(60)
        self.assert_needs(burst[10], burst[11:])

    def test_the_count_of_drops_is_exact(self):
        self.deliver(self.overfill()[1:])
        self.assertTrue(self.account.uncounted(Counter(), Counter()))
        self.assertFalse(self.account.uncounted(Counter(offline_limit=1), Counter()))
        self.account.check_drops(Counter(offline_limit=1), are_exact=True)
        with self.assertRaisesRegex(Violation, "too many"):
            self.account.check_drops(Counter(offline_limit=2), are_exact=True)

    def test_a_log_at_its_limit_loses_nothing(self):
        for is_clustered in (False, True):
            self.subscribe(is_clustered=is_clustered)
            self.tenant.limits["log_bytes"] = 10_000
            burst = self.publish(100, size=100)
            self.assert_needs(burst[0], burst[1:])

    def test_a_log_above_its_limit_keeps_95_percent(self):
        self.subscribe()
        self.tenant.limits["log_bytes"] = 10_000
        burst = self.publish(101, size=100)
        self.assert_needs(burst[-95], burst[-94:])

    def test_a_log_above_its_limit_spares_a_small_queue_and_gives_the_rest_to_a_large_one(self):
        self.subscribe()
        self.tenant.limits["log_bytes"] = 10_000
        self.tenant.sessions["d2"] = Session(is_persistent=True, filters={"cmd": 1})
        self.tenant.publish(Message(0, "cmd", "." * 97, 1, "p", False, 0))
        burst = self.publish(200, size=100)
        self.assertTrue(self.tenant.account_of("d2").unexplained())
        self.assert_needs(burst[-94], burst[-93:])

    def test_a_log_above_its_limit_spares_the_small_queue_of_a_session_with_a_large_one(self):
        self.subscribe()
        self.tenant.limits["log_bytes"] = 10_000
        self.tenant.sessions["d1"].filters["cmd"] = 1
        command = Message(0, "cmd", "." * 97, 1, "p", False, 0)
        self.tenant.publish(command)
        burst = self.publish(200, size=100)
        self.assert_needs(command, burst[-94:])


class Ages(Case):
    def test_the_maximum_age_spares_a_younger_message(self):
        self.subscribe(has_max_age=True)
        self.publish(3)
        [young] = self.publish(1, sent=1)
        self.tenant.apply_ages(MAX_AGE_MS)
        self.account.check_drops(Counter(log_trimmed=3), are_exact=True)
        with self.assertRaisesRegex(Violation, "^dropped too many"):
            self.account.check_drops(Counter(log_trimmed=4), are_exact=True)
        self.assert_needs(young, [])

    def test_a_message_does_not_expire_early(self):
        self.subscribe()
        self.publish(3, expires=True)
        [young] = self.publish(1, sent=1, expires=True)
        self.tenant.apply_ages(EXPIRY_MS)
        self.assert_needs(young, [])


class Repeats(Case):
    def test_a_crash_repeats_only_unstored_deliveries(self):
        self.subscribe()
        stored, recent = self.publish(2)
        self.deliver([stored])
        self.account.confirm(self.account.unstored)
        self.deliver([recent])
        self.tenant.interrupt(is_abrupt=True)
        self.deliver([recent])
        self.assert_no_repeat(stored)

    def test_each_lost_acknowledgement_explains_one_repeat(self):
        self.subscribe()
        burst = self.publish(1)
        self.deliver(burst)
        for _ in range(2):
            self.tenant.interrupt(is_abrupt=True)
            self.tenant.interrupt(is_abrupt=True)
            self.deliver(burst)
            self.assert_no_repeat(burst[0])

    def test_a_crash_repeats_nothing_to_a_session_at_qos_2(self):
        self.subscribe()
        burst = self.publish(1, qos=2)
        self.deliver(burst)
        self.tenant.interrupt(is_abrupt=True)
        self.assert_no_repeat(burst[0])

    def test_a_broken_connection_repeats_only_its_own_deliveries(self):
        self.subscribe()
        earlier, own = self.publish(2)
        self.deliver([earlier], "closed")
        self.deliver([own], "broken")
        self.account.allow_repeats(1, "broken")
        self.deliver([own])
        self.assert_no_repeat(earlier)

    def test_a_crash_doubles_one_window_of_a_groups_backlog(self):
        self.subscribe("g1")
        burst = self.publish(100)
        self.tenant.interrupt(is_abrupt=True)
        self.deliver(burst + burst[:WINDOW])
        self.assert_no_repeat(burst[WINDOW])


class AtMostOnce(Case):
    def test_a_connected_subscriber_gets_each_message_once(self):
        self.subscribe()
        [message] = self.publish(1, qos=0)
        self.assertIn("d1", self.tenant.qos0_receivers(message))
        self.account.live.add(message)
        self.assertTrue(self.account.unexplained())
        self.account.arrived_at_qos0(message, may_repeat=False)
        self.assertFalse(self.account.unexplained())
        with self.assertRaisesRegex(Violation, "^repeated"):
            self.account.arrived_at_qos0(message, may_repeat=False)


class Edits(unittest.TestCase):
    def setUp(self) -> None:
        readers = dict.fromkeys(["service", "shared"], Definition(plans=("gold",)))
        self.ledger = Ledger(Layout({"site-a": "gold", "site-b": "gold"}, readers))

    def publish(self, site: str = "site-a", during: Layout | None = None) -> Reading:
        layouts = [self.ledger.layout, *filter(None, [during])]
        reading = self.ledger.publish(site, "tele/1", layouts)
        self.ledger.acknowledge(reading, layouts)
        return reading

    def change(self, layout: Layout) -> None:
        self.ledger.change(layout)
        self.ledger.layout = layout

    def owed(self, name: str = "service") -> set[Reading]:
        return self.ledger.backlogs[name].owed

    def assert_forbidden(self, reading: Reading, name: str = "service") -> None:
        with self.assertRaisesRegex(Violation, "^not owed"):
            self.ledger.deliver(name, reading)

    def test_a_tenant_that_leaves_and_returns_keeps_its_backlog_and_skips_the_time_in_between(self):
        before = self.publish()
        self.change(self.ledger.layout.with_plan("site-a", "silver"))
        between = self.publish()
        self.change(self.ledger.layout.with_plan("site-a", "gold"))
        after = self.publish()
        self.assertEqual(self.owed(), {before, after})
        self.assert_forbidden(between)

    def test_a_reading_during_a_change_is_owed_if_the_reader_takes_it_before_and_after(self):
        layout = self.ledger.layout.with_plan("site-a", "silver").with_reader("service", Definition(plans=("silver",)))
        reading = self.publish(during=layout)
        self.assertEqual((self.owed(), self.owed("shared")), ({reading}, set()))

    def test_a_confirmation_excuses_only_the_older_readings_of_its_tenant_and_service(self):
        older, newest, other = self.publish(), self.publish(), self.publish("site-b")
        self.ledger.confirm("site-a", "service", kept=[newest])
        self.assertEqual(self.owed(), {newest, other})
        self.assertIn(older, self.owed("shared") & self.ledger.history)

    def test_a_restore_undoes_only_its_tenants_readings_between_the_backup_and_the_reopening(self):
        before = self.publish()
        backup = self.ledger.begin_backup("site-a")
        self.ledger.end_backup(backup)
        undone, other = self.publish(), self.publish("site-b")
        self.ledger.begin_restore(backup)
        after = self.publish()
        self.ledger.restore(backup, reopened=after.number)
        self.assertEqual(self.owed(), {before, other, after})
        self.assert_forbidden(undone)


class Joining(unittest.TestCase):
    """The examples of docs/rights.md."""

    def test_a_part_of_the_filter_is_enough_to_subscribe_but_not_to_join(self):
        ann = Permissions([Rule("allow", topics=("t/%u/#",))], "ann")
        self.assertTrue(ann.may_subscribe("t/#"))
        self.assertTrue(ann.may_join("g", "t/ann/#"))
        self.assertFalse(ann.may_join("g", "t/#"))

    def test_only_a_rule_for_everyone_may_hide_a_part_and_not_after_a_grant(self):
        hide = Rule("deny", "receive", ("t/v/#",))
        self.assertTrue(Permissions([hide, Rule("allow")], "ann").may_join("g", "t/#"))
        for rules in (
            [Rule("deny", "receive", ("t/v/#",), users=("ann",))],
            [Rule("deny", "receive", ("t/%u/#",))],
            [Rule("allow", topics=("t/v/ann",)), hide],
        ):
            self.assertFalse(Permissions([*rules, Rule("allow")], "ann").may_join("g", "t/#"), rules)

    def test_a_rule_can_reserve_a_group_but_grants_no_topics(self):
        rules = [Rule("allow", topics=("$share/g/#",), users=("ann",)), Rule("deny", topics=("$share/g/#",))]
        self.assertFalse(Permissions(rules, "ann").may_join("g", "t/#"))
        rules.append(Rule("allow", topics=("t/#",)))
        self.assertTrue(Permissions(rules, "ann").may_join("g", "t/#"))
        self.assertFalse(Permissions(rules, "bob").may_join("g", "t/#"))
        self.assertTrue(Permissions(rules, "bob").may_join("spare", "t/#"))


if __name__ == "__main__":
    unittest.main()
