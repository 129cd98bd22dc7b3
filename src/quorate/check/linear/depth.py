"""Depth-first search for one linearization, with memoized configurations.

A configuration is (first operation not placed, bits of the operations placed after it, crashed operations used, state).
So the memo's keys grow with the concurrency and not with the length of the history. Reads that fit are placed at once.
Other candidates are tried in the order of their midpoints between call and completion, the likeliest moments of effect;
crashed operations come last. In a correct history the first choice is nearly always right, so alternatives are computed
only when needed. A configuration is skipped if one was tried that differs only in using fewer crashed operations. If
clients append to strings, an order that a later read contradicts is postponed until all others have failed. This finds
wrong orders at their first step. They are dropped only if the model is known to do nothing but put and append.

Source: Wing & Gong 1993; Lowe 2017 for the memo and the linked list of unplaced operations. Deviations: an explicit
stack instead of recursion, crashed operations as counters, and dominance between them.
"""

from bisect import bisect_left
from collections.abc import Generator
from typing import Final

from quorate.check.history import NEVER
from quorate.check.linear.problem import Outcome, Problem


def search_depth(problem: Problem) -> Generator[int, None, Outcome]:
    """Solve a problem depth first, yielding the number of steps since the last yield.

    Complexity: O(configurations × running operations), configurations ≤ places × 2^running × crashed uses × states.
    """
    search = _Search(problem)
    step_count = 0
    is_placed = search.enter(0, 0, 0, 0)
    while not is_placed:
        step_count += 1
        if step_count >= 256:
            yield step_count
            step_count = 0
        if not search.frames and search.doubtful and not problem.drops_doubtful:
            is_placed = search.resume()
            continue
        if not search.frames:
            yield step_count
            return Outcome(is_valid=False, blame=search.blame, states=tuple(search.states))
        is_placed = search.advance()
    yield step_count
    return Outcome(is_valid=True)


# A configuration on the current path, with its untried moves: (length of the trail, base, bits of placed operations,
# crashed used, state, the next completion, moves). An operation called after that completion cannot be next.
_Frame = tuple[int, int, int, int, int, int, list[int]]


_NONE_USED: Final = [0]
# How many reads called after the next completion a configuration is compared with.
_LATER_READS: Final = 1


class _Search:
    def __init__(self, problem: Problem) -> None:
        self.problem = problem
        self.size = size = problem.size
        # Unplaced operations, as a circular list in the order of calls. `size` is the sentinel.
        self.after = [*range(1, size + 1), 0]
        self.before = [size, *range(size)]
        self.calls = [*problem.calls, NEVER]
        self.trail: list[int] = []
        self.frames: list[_Frame] = []
        # Configurations that are unlikely to succeed. They are tried last.
        self.doubtful: list[tuple[int, int, int, int]] = []
        self.is_patient = bool(problem.origins)
        # (first not placed, bits, state) → crashed operations used. Using at least as many of each finds nothing new.
        self.tried: dict[tuple[int, int, int], list[int]] = {}
        # A move is an operation, or `size` + a class of crashed ones. The bits above select one of several next states.
        self.shift = (size + len(problem.class_kinds) + 1).bit_length()
        self.all_crashed = size + len(problem.class_kinds)
        # The latest completion that some configuration reached, and the states of those configurations.
        self.latest = -1
        self.states: dict[int, None] = {0: None}
        self.blame: int | None = None

    def enter(self, base: int, mask: int, used: int, state: int) -> bool:
        """Enter a configuration and place the reads that fit. Return whether all operations are placed."""
        problem = self.problem
        after, before, calls, dones = self.after, self.before, self.calls, problem.dones
        kinds, is_read, rows = problem.kinds, problem.is_read, problem.rows
        mark, earliest, limit = len(self.trail), -1, NEVER
        moves: list[int] = []
        place = after[self.size]
        while calls[place] < limit:
            if is_read[place]:
                states = rows[kinds[place]].get(state)
                if states is None:
                    states = problem.step(state, kinds[place])
                if states:
                    self.trail.append(place)
                    mask |= 1 << (place - base)
                    left, right = before[place], after[place]
                    after[left], before[right] = right, left
                    place = right
                    continue
            else:
                moves.append(place)
            if dones[place] < limit:
                limit, earliest = dones[place], place
            place = after[place]
        first = after[self.size]
        if first == self.size:
            return True
        mask >>= first - base
        if self._is_known((first, mask, state), used):
            self._take_back(mark)
            return False
        if self.is_patient and self._is_doubtful(first, mask, state, limit):
            self.doubtful.append((first, mask, used, state))
            self._take_back(mark)
            return False
        if limit > self.latest:
            self.latest, self.states, self.blame = limit, {state: None}, earliest
        elif limit == self.latest:
            self.states[state] = None
        if len(moves) > 1:
            moves.sort(key=problem.middles.__getitem__, reverse=True)
        if problem.class_kinds:
            moves.insert(0, self.all_crashed)
        if is_read[earliest]:
            self._prefer(moves, state, used, limit, kinds[earliest])
        self.frames.append((len(self.trail), first, mask, used, state, limit, moves))
        return False

    def _is_doubtful(self, first: int, mask: int, state: int, limit: int) -> bool:
        """Return whether a later read contradicts the string in this state, and all its possible origins are placed."""
        problem, after, size = self.problem, self.after, self.size
        origins, calls = problem.origins, self.calls
        place, later = first, 0
        while place != size and later < _LATER_READS:
            if place in origins:
                later += calls[place] >= limit
                if problem.is_lost(state, place) and all(
                    origin < first or mask >> (origin - first) & 1 for origin in origins[place]
                ):
                    return True
            place = after[place]
        return False

    def resume(self) -> bool:
        """Continue from a postponed configuration. From now on no configuration is postponed."""
        self.is_patient = False
        first, mask, used, state = self.doubtful.pop()
        left = [self.size, *(place for place in range(first, self.size) if not mask >> (place - first) & 1)]
        for place, following in zip(left, [*left[1:], self.size], strict=True):
            self.after[place], self.before[following] = following, place
        self.tried.pop((first, mask, state), None)
        self.trail.clear()
        return self.enter(first, mask, used, state)

    def _is_known(self, name: tuple[int, int, int], used: int) -> bool:
        """Return whether an equal or dominating configuration was tried before. If not, remember this one."""
        bucket = self.tried.get(name)
        if bucket is None:
            self.tried[name] = [used] if used else _NONE_USED
            return False
        guards = self.problem.guards
        for other in bucket:
            # The guard bit above a counter is cleared if `other` used more of that class.
            if ((used | guards) - other) & guards == guards:
                return True
        self.tried[name] = [*bucket, used]
        return False

    def _prefer(self, moves: list[int], state: int, used: int, limit: int, read: int) -> None:
        """Try first the moves after which the next forced read fits."""
        problem = self.problem
        rows, right = problem.rows, []
        for move in moves:
            if move == self.all_crashed:
                continue
            kind = problem.kinds[move]
            for after in rows[kind].get(state) or problem.step(state, kind):
                if rows[read].get(after) or problem.step(after, read):
                    right.append(move)
                    break
        if right and len(right) < len(moves):
            moves[:] = [move for move in moves if move not in right] + right

    def advance(self) -> bool:
        """Try the next move from the last configuration, or backtrack. Return whether all operations are placed."""
        mark, base, mask, used, state, limit, moves = self.frames[-1]
        if len(self.trail) > mark:
            self._take_back(mark)
        problem, size, shift = self.problem, self.size, self.shift
        kinds, rows = problem.kinds, problem.rows
        while moves:
            move = moves.pop()
            number, choice = move & ((1 << shift) - 1), move >> shift
            if number == self.all_crashed:
                self._add_crashed(used, limit, moves)
                continue
            kind = kinds[number] if number < size else problem.class_kinds[number - size]
            states = rows[kind].get(state)
            if states is None:
                states = problem.step(state, kind)
            if choice >= len(states):
                continue
            if choice + 1 < len(states):
                moves.append(move + (1 << shift))
            if number < size:
                self.trail.append(number)
                left, right = self.before[number], self.after[number]
                self.after[left], self.before[right] = right, left
                return self.enter(base, mask | 1 << (number - base), used, states[choice])
            # A crashed operation that changes nothing can be ignored.
            if states[choice] != state:
                return self.enter(base, mask, used + (1 << problem.class_shifts[number - size]), states[choice])
        self.frames.pop()
        return False

    def _take_back(self, mark: int) -> None:
        trail, after, before = self.trail, self.after, self.before
        while len(trail) > mark:
            place = trail.pop()
            after[before[place]] = before[after[place]] = place

    def _add_crashed(self, used: int, limit: int, moves: list[int]) -> None:
        """Add the crashed operations that may be next: one of each class that has any left."""
        problem = self.problem
        for place, calls in enumerate(problem.class_calls):
            if calls[0] >= limit:
                break
            count = (used >> problem.class_shifts[place]) & problem.class_masks[place]
            if count < bisect_left(calls, limit):
                moves.append(self.size + place)
