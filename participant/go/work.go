package covenant

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"maps"
	"slices"

	"covenant.example/covenant.git/participant/go/covenantv1"
	"covenant.example/covenant.git/participant/go/internal/bounds"
	"covenant.example/covenant.git/participant/go/internal/wire"
)

// work gathers what a commit or a receipt names: the prepared branches, the other operations and the events.
type work struct {
	// numbers has, by database, the sorted numbers of the branches that called services have prepared.
	numbers    map[string][]string
	operations map[string][]byte
	events     []*covenantv1.Event
}

func newWork() *work {
	return &work{numbers: map[string][]string{}, operations: map[string][]byte{}}
}

func (w *work) addBranches(database string, numbers ...string) {
	all := slices.Concat(w.numbers[database], numbers)
	slices.Sort(all)
	w.numbers[database] = slices.Compact(all)
}

func (w *work) addOperation(participant string, operation []byte) error {
	if err := bounds.Operation(participant, operation); err != nil {
		return err
	}
	switch _, isTaken := w.operations[participant]; {
	case bytes.HasPrefix(operation, []byte(listPrefix)):
		return fmt.Errorf("the operation for %s is a list of branches, and not one of this transaction", participant)
	case isTaken:
		return fmt.Errorf("the transaction already has an operation for %s; combine the two into one", participant)
	case len(w.operations) >= bounds.MaxBranches:
		return fmt.Errorf("the transaction already has %d operations, which is the maximum", bounds.MaxBranches)
	}
	w.operations[participant] = bytes.Clone(operation)
	return nil
}

func (w *work) addEvents(events ...*covenantv1.Event) error {
	all := slices.Concat(w.events, events)
	if err := bounds.Events(all); err != nil {
		return err
	}
	w.events = all
	return nil
}

// addReceipt adds a called service's work. Its branches come first, so that they are released if the rest is refused.
func (w *work) addReceipt(receipt *wire.Receipt, whole stamp) error {
	var others []*covenantv1.Branch
	for _, branch := range receipt.GetBranches() {
		if numbers := whole.readList(branch.GetOperation()); numbers != nil && bounds.ID("", branch.GetParticipant()) == nil {
			w.addBranches(branch.GetParticipant(), numbers...)
		} else {
			others = append(others, branch)
		}
	}
	for _, branch := range others {
		if err := w.addOperation(branch.GetParticipant(), branch.GetOperation()); err != nil {
			return err
		}
	}
	return w.addEvents(receipt.GetEvents()...)
}

// remove takes out the work of a child that was aborted.
func (w *work) remove(part *work) {
	for database, dropped := range part.numbers {
		w.numbers[database] = slices.DeleteFunc(w.numbers[database], func(number string) bool { return slices.Contains(dropped, number) })
		if len(w.numbers[database]) == 0 {
			delete(w.numbers, database)
		}
	}
	for participant := range part.operations {
		delete(w.operations, participant)
	}
	w.events = slices.DeleteFunc(w.events, func(event *covenantv1.Event) bool { return slices.Contains(part.events, event) })
}

// branches returns the operation for each participant. That of a database is the list of its prepared branches, including own.
// The first list ends with treeText, if there is room for it.
func (w *work) branches(whole stamp, own []*branch, treeText string) (map[string][]byte, error) {
	numbers := maps.Clone(w.numbers)
	for _, b := range own {
		if b.mayBePrepared {
			numbers[b.name] = append(slices.Clone(numbers[b.name]), b.number)
		}
	}
	all, size := maps.Clone(w.operations), 0
	for database, listed := range numbers {
		if _, isTaken := all[database]; isTaken {
			return nil, fmt.Errorf("%s has both branches and an operation; a database takes no operation", database)
		}
		if len(listed) > maxListedBranches {
			return nil, fmt.Errorf("the transaction has %d branches in %s; at most %d are possible, so make fewer calls to services that use it", len(listed), database, maxListedBranches)
		}
		all[database] = whole.writeList(listed)
		size += len(all[database])
	}
	if size > maxListsBytes {
		return nil, fmt.Errorf("the lists of branches have %d bytes; use fewer databases, for at most %d", size, maxListsBytes)
	}
	if len(numbers) > 0 && size+len(treeText) <= maxListsBytes {
		first := slices.Min(slices.Collect(maps.Keys(numbers)))
		all[first] = append(all[first], treeText...)
	}
	return all, nil
}

// attachKey appends the key to its database's list. The tree is left out if the lists have no room for both.
func attachKey(operations map[string][]byte, database, key string) {
	treeWord, end := []byte(" tree:"), " key:"+base64.RawURLEncoding.EncodeToString([]byte(key))
	lists, size := maps.Clone(operations), len(treeWord)+len(end)
	maps.DeleteFunc(lists, func(_ string, operation []byte) bool { return !bytes.HasPrefix(operation, []byte(listPrefix)) })
	for _, list := range lists {
		size += len(list)
	}
	for name, list := range lists {
		if size > maxListsBytes {
			list, _, _ = bytes.Cut(list, treeWord)
		}
		if name == database {
			if !bytes.Contains(list, treeWord) {
				list = slices.Concat(list, treeWord)
			}
			list = slices.Concat(list, []byte(end))
		}
		operations[name] = list
	}
}

// askForEarlyAnswer ends each list with the word "early", if there is room. An agent may then answer as soon as its database has
// committed, and read the proof later (A24).
func askForEarlyAnswer(operations map[string][]byte) {
	lists := map[string][]byte{}
	for name, list := range operations {
		if !bytes.HasPrefix(list, []byte(listPrefix)) {
			continue
		}
		end := " tree: early"
		if bytes.Contains(list, []byte(" tree:")) {
			end = " early"
		}
		lists[name] = append(slices.Clip(list), end...)
	}
	extendIfAllFit(operations, lists)
}

// extendIfAllFit replaces lists by longer ones, unless the lists together would then exceed their limit.
func extendIfAllFit(operations, longer map[string][]byte) {
	size := 0
	for name, operation := range operations {
		if bytes.HasPrefix(operation, []byte(listPrefix)) {
			size += max(len(operation), len(longer[name]))
		}
	}
	if size <= maxListsBytes {
		maps.Copy(operations, longer)
	}
}

// listsToRelease divides the branches into requests that have each database once, and no list that is too long.
func (w *work) listsToRelease(whole stamp) [][]*covenantv1.Branch {
	var requests [][]*covenantv1.Branch
	for database, numbers := range w.numbers {
		for i, part := range slices.Collect(slices.Chunk(numbers, maxListedBranches)) {
			if i == len(requests) {
				requests = append(requests, nil)
			}
			requests[i] = append(requests[i], &covenantv1.Branch{Participant: database, Operation: whole.writeList(part)})
		}
	}
	return requests
}
