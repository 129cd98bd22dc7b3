"""Makes a project from a seed: its layout, and a script of orders and faults."""

import random
from dataclasses import dataclass, field

FRAMEWORKS = ("django", "psycopg", "psycopg2", "asyncpg")
# How a further database has come to be. The last three get no tickets, which the project declares. That needs a warning.
ORIGINS = ("migrated", "template", "adopted template")
DJANGO_ORIGINS = ("declared at run time", "routed", "added at run time", "without a grant")
WITHOUT_TICKETS = DJANGO_ORIGINS[1:]
FAULTS = (
    "kill a worker",
    "restart PostgreSQL",
    "restart PostgreSQL during a task",
    "stop PostgreSQL for long",
    "stop the cluster",
    "fail over",
    "fail over and lose commits",
)
# Only the projects on Celery have them, so that the other seeds keep their meaning.
CELERY_FAULTS = ("make PostgreSQL read-only", "run out of memory", "crash each worker")
# Those whose workers can give each task a new process. The last is Celery on SQLAlchemy.
REPLACING_FRAMEWORKS = ("django", "celery", "celery_alchemy")
# How often a task may run that harms its worker or its connection.
HARMFUL_RUN_COUNTS = {"exhaust": 1, "crash": 5, "sever": 9}
_KILL_COUNT_MAX = 2  # a job that loses a third worker fails, whatever its cause


@dataclass
class Order:
    """One transaction of the site. It inserts the order, and enqueues its tasks."""

    id: str
    database: str
    # Empty for the public schema.
    tenant: str = ""
    # "commit", "roll back", "die" right after the commit, or "roll back inside" a transaction on `default`.
    ending: str = "commit"
    # `invoice` is exactly-once. `mail` is not, `report` has a worker that may only read, and `charge` always fails.
    # With Celery, `ship` writes a row at least once, `exhaust` raises MemoryError, and `crash` kills its worker.
    # `sever` always loses its connection.
    tasks: list[str] = field(default_factory=list)


@dataclass
class Step:
    """Orders begin in a process of their own. The fault comes after the delay, while they and their tasks run."""

    orders: list[Order]
    delay_s: float
    # Empty for none.
    fault: str
    # Whether another deployment writes these orders.
    is_preview: bool = False


@dataclass
class Project:
    seed: int
    framework: str
    # The origins of the databases, by their aliases.
    databases: dict[str, str]
    tenants: list[str]
    has_pool: bool
    has_dead_replica: bool
    has_reader: bool
    has_second_backend: bool
    has_schedule: bool
    keeps_connections: bool
    steps: list[Step] = field(default_factory=list)
    # Whether tasks end at once, so that workers acknowledge several together.
    has_short_tasks: bool = False
    # Whether each task gets a new process, as with `--max-jobs 1` or `max_tasks_per_child=1`.
    replaces_processes: bool = False

    @property
    def orders(self):
        return [order for step in self.steps for order in step.orders]

    def describe(self):
        features = [name for name, value in vars(self).items() if value is True]
        faults = [step.fault or ("a preview" if step.is_preview else "no fault") for step in self.steps]
        return f"{self.framework}, {self.databases}, tenants {self.tenants}, {features}; {', '.join(faults)}"


def generate(seed, framework=None):
    rng = random.Random(seed)
    drawn = rng.choices(FRAMEWORKS, [3, 1, 1, 1])[0]
    framework = framework or drawn
    is_django = framework == "django"
    origins = ORIGINS + DJANGO_ORIGINS if is_django else ORIGINS
    project = Project(
        seed,
        framework,
        {"default": "migrated"} | {alias: rng.choice(origins) for alias in ("east", "west")[: rng.randint(0, 2)]},
        ["bakery", "flower shop"][: rng.randint(0, 2)],
        has_pool=rng.random() < 0.3,
        has_dead_replica=rng.random() < 0.3,
        has_reader=rng.random() < 0.4,
        has_second_backend=is_django and rng.random() < 0.4,
        has_schedule=rng.random() < 0.5,
        keeps_connections=rng.random() < 0.5,
    )
    for _ in range(rng.randint(3, 5)):
        project.steps.append(_step(rng, project))
    # One order for each database, which must commit. So a project that cannot even begin does not pass.
    controls = [Order(f"control-{alias}", alias, tasks=["mail"]) for alias in project.databases]
    project.steps.append(Step(controls, 0, ""))
    return project


def generate_backlog(seed):
    """Return a project on Django in which each fault meets a backlog of short tasks."""
    rng = random.Random(seed)
    project = generate(seed, "django")
    project.has_short_tasks = project.keeps_connections = True
    project.steps = project.steps[-1:]
    for fault in ("kill a worker", rng.choice(FAULTS)):
        orders = [_order(rng, project, f"{len(project.steps)}-{number}") for number in range(25)]
        orders += [
            Order(f"{len(project.steps)}-backlog-{number}", "default", tasks=["mail", "invoice"])
            for number in range(150)
        ]
        project.steps.insert(-1, Step(orders, rng.uniform(0.5, 2), fault))
    return project


def generate_celery(seed):
    """Return a project on Django whose tasks are Celery's, and are all acknowledged late."""
    rng = random.Random(seed)
    project = generate(seed, "django")
    project.framework = "celery"
    project.databases = {"default": "migrated"}
    project.has_reader = project.has_second_backend = project.has_schedule = False
    project.steps = []
    for _ in range(rng.randint(2, 3)):
        project.steps.append(_step(rng, project))
    for fault in rng.sample(CELERY_FAULTS, len(CELERY_FAULTS)):
        project.steps.append(Step([], 0, fault))
    project.steps.append(Step([Order("control", "default", tasks=["mail"])], 0, ""))
    return project


def generate_replacing(seed):
    """Return a project in which each task gets a new process. That is slow, so it has few orders."""
    rng = random.Random(seed)
    project = Project(
        seed,
        REPLACING_FRAMEWORKS[seed % len(REPLACING_FRAMEWORKS)],
        {"default": "migrated"},
        [],
        has_pool=rng.random() < 0.3,
        has_dead_replica=False,
        has_reader=False,
        has_second_backend=False,
        has_schedule=False,
        keeps_connections=rng.random() < 0.5,
        replaces_processes=True,
    )
    for fault in ("", rng.choice(FAULTS)):
        orders = [_order(rng, project, f"{len(project.steps)}-{number}") for number in range(2)]
        project.steps.append(Step(orders, rng.uniform(0, 1.5), fault))
    project.steps.append(Step([], 0, "lose each connection"))
    project.steps.append(Step([Order("control", "default", tasks=["mail", "invoice"])], 0, ""))
    return project


def _step(rng, project):
    is_preview = rng.random() < 0.2
    fault = "" if is_preview else rng.choice(["", *FAULTS])
    losses = ("kill a worker", "stop the cluster")
    if fault in losses and sum(step.fault in losses for step in project.steps) == _KILL_COUNT_MAX:
        fault = ""
    orders = [_order(rng, project, f"{len(project.steps)}-{number}") for number in range(rng.randint(4, 10))]
    if is_preview:
        orders = [Order(order.id, "default", order.tenant, "commit", ["invoice"]) for order in orders]
    elif rng.random() < 0.6:
        orders[-1].ending = "die"
    return Step(orders, rng.uniform(0, 1.5), fault, is_preview)


def _order(rng, project, order_id):
    database = rng.choice(list(project.databases))
    endings = ["commit", "commit", "commit", "roll back"]
    if project.framework == "django" and database != "default":
        endings.append("roll back inside")
    tasks = ["mail"]
    if project.databases[database] not in WITHOUT_TICKETS:
        tasks.append("invoice")
    if project.has_reader and rng.random() < 0.5:
        tasks.append("report")
    if project.has_second_backend and rng.random() < 0.3:
        tasks.append("charge")
    tenant = rng.choice(["", *project.tenants]) if database == "default" else ""
    return Order(order_id, database, tenant, rng.choice(endings), tasks)
