package covenant

import (
	"context"
	"maps"
	"strconv"
	"strings"
	"sync/atomic"
)

// This file records the settings that each connection of the application would have without Covenant.

// A holder is the application's hold on one connection of a handle: a Tx, a Conn, or a single statement of database/sql.
type holder struct {
	// taken is the context with which the application would have taken the connection from its pool.
	taken context.Context
	// isLeft says that the connection would be back in its pool.
	isLeft atomic.Bool
}

// A change is what one statement has done to one setting. The call of a function has a name that ends with ().
type change struct {
	name, text string
	seat       *seat
	// Changes with equal keys give one setting equal values.
	key string
	// earlier is what its seat had before, and covered what the session had before.
	earlier, covered             *change
	time                         int
	isLocal, hasEnded, isDropped bool
}

// isOpaque reports whether it may have changed any setting.
func (c *change) isOpaque() bool {
	return c.name == anySetting || c.name == hooked || strings.HasSuffix(c.name, "()")
}

// A seat is one connection of the application in one branch, with the changes that it would have without Covenant.
type seat struct {
	// holder is nil for the handle, whose taken is the context of its last statement.
	holder         *holder
	taken          context.Context
	changes        map[string]*change
	hasUncommitted bool
}

// isReal is false for the call of a function that is not known to set anything.
func (s *sharing) isReal(c *change) bool {
	function, isCall := strings.CutSuffix(c.name, "()")
	return !isCall || s.pool.server.isSetter(function)
}

func (s *sharing) isLasting(c *change) bool {
	function, isCall := strings.CutSuffix(c.name, "()")
	setters, _ := s.pool.server.catalog()
	return isCall && setters[function] || !isCall && !c.isLocal
}

// kept returns the last change of a seat's chain that its own connection would still have, or nil.
func (s *sharing) kept(c *change) *change {
	for c != nil && (c.isDropped || c.hasEnded && !s.isLasting(c)) {
		c = c.earlier
	}
	return c
}

// record notes what a statement sets.
func (s *sharing) record(own *seat, found scanned) (made []*change) {
	sets, key, time := maps.Clone(found.sets), found.text, s.tick()
	if found.function != "" {
		sets[found.function+"()"], s.calls[found.text] = false, true
	}
	if found.isUnique {
		key = strconv.Itoa(time)
	}
	for name, isLocal := range sets {
		c := &change{name: name, text: found.text, seat: own, key: name + " " + key, earlier: s.kept(own.changes[name]), time: time, isLocal: isLocal}
		own.changes[name], made = c, append(made, c)
	}
	return made
}

func (s *sharing) wanted(own *seat) map[string]*change {
	wanted := map[string]*change{}
	for _, one := range []*seat{s.handle, own} {
		for name, last := range one.changes {
			if c := s.kept(last); c != nil {
				wanted[name] = c
			}
		}
	}
	return wanted
}
