import io
from datetime import timedelta

from django.core.management import call_command
from django.test import TestCase, TransactionTestCase
from django.utils import timezone
from taskd_worker.django.models import OutboxRow

from .tasks import driver


class Model(TestCase):
    def test_the_model_reads_a_row(self) -> None:
        tomorrow = (timezone.now() + timedelta(days=1)).replace(microsecond=0)
        driver.enqueue()
        result = driver.using(run_after=tomorrow).enqueue()
        row = OutboxRow.objects.get(due_at__gt=tomorrow - timedelta(hours=1))
        self.assertEqual((row.id, row.state, row.done_at), (result.id, "scheduled", None))
        self.assertAlmostEqual(row.due_at, tomorrow, delta=timedelta(milliseconds=1))
        self.assertEqual(driver.get_result(result.id).status, "READY")

    def test_fixtures_contain_no_tasks(self) -> None:
        driver.enqueue()
        output = io.StringIO()
        call_command("dumpdata", stdout=output)
        self.assertEqual(output.getvalue().strip(), "[]")


class Isolation(TransactionTestCase):
    def test_first(self) -> None:
        driver.enqueue()
        self.assertEqual(OutboxRow.objects.count(), 1)

    test_second = test_first
