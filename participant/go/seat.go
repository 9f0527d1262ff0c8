package covenant

import (
	"context"
	"maps"
	"strconv"
	"strings"
	"sync/atomic"
)

// callSuffix ends the name under which the call of a function is recorded.
const callSuffix = "()"

// A holder is the application's hold on one connection of a handle: a Tx, a Conn, or a single statement of database/sql.
type holder struct {
	// taken is the context with which the application would have taken the connection from its pool.
	taken context.Context
	// isLeft says that the connection would be back in its pool.
	isLeft atomic.Bool
}

// A change is what one statement has done to one setting.
type change struct {
	name, text string
	seat       *seat
	// Changes with equal keys give equal values.
	key string
	// earlier is what its seat had before, and covered what the session had before.
	earlier, covered             *change
	time                         int
	isLocal, hasEnded, isDropped bool
	// isUnnoted says that it is a call which no reading has preceded.
	isUnnoted bool
}

// isOpaque reports whether it may have changed any setting.
func (c *change) isOpaque() bool {
	return c.name == anySetting || isCall(c.name)
}

func (c *change) isLasting() bool {
	if function, ok := strings.CutSuffix(c.name, callSuffix); ok {
		setters, _ := c.seat.server.catalog()
		return setters[function]
	}
	return !c.isLocal
}

// kept returns the last change of a seat's chain that its own connection would still have, or nil.
func (c *change) kept() *change {
	for c != nil && (c.isDropped || c.hasEnded && !c.isLasting()) {
		c = c.earlier
	}
	return c
}

func isCall(name string) bool {
	return strings.HasSuffix(name, callSuffix)
}

// changes has the last change of each setting.
type changes map[string]*change

func (all changes) key(name string) string {
	if c := all[name]; c != nil {
		return c.key
	}
	return ""
}

// A seat is one connection of the application in one branch, with the settings that it would have without Covenant.
type seat struct {
	server *server
	// holder is nil for the handle, whose taken is the context of its last statement.
	holder         *holder
	taken          context.Context
	changes        changes
	hasUncommitted bool
}

// record notes what a statement sets.
func (own *seat) record(found scanned, time int) (made []*change) {
	sets, key := found.sets, found.text
	if found.function != "" {
		sets = map[string]bool{found.function + callSuffix: false}
	}
	if !found.isRepeatable {
		key = strconv.Itoa(time)
	}
	for name, isLocal := range sets {
		own.changes[name] = &change{name: name, text: found.text, seat: own, key: key, earlier: own.changes[name].kept(), time: time, isLocal: isLocal}
		made = append(made, own.changes[name])
	}
	return made
}

// end follows the end of a Tx that began at the time since.
func (own *seat) end(keep bool, since int) {
	for _, c := range own.changes {
		for ; c != nil && c.time > since; c = c.earlier {
			c.hasEnded, c.isDropped = true, c.isDropped || !keep
		}
	}
}

// seat returns the seat of a holder, which is nil for a statement on a pool of pgx. database/sql does not tell a Conn from a
// statement on the handle, so an unknown holder outside a Tx is a guest.
func (s *sharing) seat(h *holder, isInTx bool) *seat {
	s.settleGuest()
	if h != nil && s.seats[h] == nil && isInTx {
		s.addSeat(h)
	}
	if own := s.seats[h]; own != nil {
		return own
	}
	s.guest = h
	return s.handle
}

func (s *sharing) addSeat(h *holder) *seat {
	for old, one := range s.seats {
		if old.isLeft.Load() {
			delete(s.seats, old)
			delete(s.checked, one)
		}
	}
	s.seats[h] = &seat{server: s.pool.server, holder: h, taken: s.pool.hookKeys.frozen(h.taken), changes: changes{}}
	return s.seats[h]
}

// settleGuest makes up for the hand-over to a guest that still has its connection, and so is a Conn.
func (s *sharing) settleGuest() {
	h := s.guest
	if s.guest = nil; h == nil || h.isLeft.Load() {
		return
	}
	own := s.addSeat(h)
	// The turn only began if the statement has set something or worked.
	if s.current != s.handle || s.seatedAt != s.last {
		return
	}
	s.current, s.turn, s.hasHandedOver, s.isDue = own, s.last, s.hasHandedOver || s.first < s.last, true
	delete(s.checked, s.handle)
	for name, c := range s.handle.changes {
		if c.time > s.last {
			s.handle.changes[name], own.changes[name], c.earlier, c.seat = c.earlier, c, nil, own
			s.free[name], s.isContested = false, s.isContested || s.hasEarlierWork()
		}
	}
	maps.DeleteFunc(s.handle.changes, func(_ string, c *change) bool { return c == nil })
}

func (s *sharing) wanted(own *seat) changes {
	wanted := changes{}
	for _, one := range []*seat{s.handle, own} {
		for name, last := range one.changes {
			if c := last.kept(); c != nil {
				wanted[name] = c
			}
		}
	}
	return wanted
}
