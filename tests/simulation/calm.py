"""A simulated cluster without random faults, for tests that cause their own."""

from __future__ import annotations

from tests.simulation.faults import FaultPlan
from tests.simulation.network import Conditions
from tests.simulation.plan import Plan
from tests.simulation.world import MILLISECOND, SECOND


def calm(plan: Plan) -> None:
    plan.members, plan.fault_plan, plan.usual_conditions = 3, FaultPlan(SECOND, {}, 0.0), Conditions()
    plan.habits.clients, plan.habits.roam, plan.habits.think_max = 4, 0.5, 600 * MILLISECOND
    plan.habits.batch_max, plan.habits.patience_max, plan.sizes.timeout_ticks = 2, 20 * SECOND, 30
    plan.habits.weights["noise"] = 0  # it moves leadership
    plan.wake_max = 1_000
    plan.lease_clients, plan.broadcast_watchers, plan.alarms = 0, 0, False
