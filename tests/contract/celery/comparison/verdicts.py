"""Compares two outcomes. Each difference that is accepted here is a row of "What differs from Redis" in the manual."""

# Kombu rounds a priority down to one of these on Redis.
PRIORITY_STEPS = (0, 3, 6, 9)


def differences(ours, theirs):
    found = []
    for label in sorted(ours.run_counts.keys() | theirs.run_counts.keys()):
        counts = ours.run_counts.get(label, 0), theirs.run_counts.get(label, 0)
        if counts[0] != counts[1] and not _is_forgotten_revocation(label, ours):
            found.append(f"runs: {label} has run {counts[0]} times, and on Redis {counts[1]} times")
    for name, result in ours.results.items():
        if result != theirs.results[name] and not _is_forgotten_revocation(name, ours):
            found.append(f"result: {name} has {result}, and on Redis {theirs.results[name]}")
    found += [f"early: {label} has run before it was due" for label in ours.early if label not in theirs.early]
    found += [f"late: {label} has waited beside an idle worker" for label in ours.late if label not in theirs.late]
    for own, other in zip(ours.orders, theirs.orders, strict=True):
        if own != other and not _is_ordered_by_all_ten(own, other):
            found.append(f"order: {own}, and on Redis {other}")
    return found


def _is_forgotten_revocation(label, ours):
    """On Redis, a revoked task runs if all workers that knew of it have stopped."""
    is_discarded = label not in ours.run_counts and ours.results.get(label) == "TaskRevokedError"
    return label in ours.revoked and is_discarded


def _is_ordered_by_all_ten(own, other):
    """Sorting is stable, so tasks of one priority must have the same order on both sides."""
    steps = [max(step for step in PRIORITY_STEPS if step <= priority) for priority, _ in other]
    return steps == sorted(steps) and own == sorted(other, key=lambda task: task[0])
