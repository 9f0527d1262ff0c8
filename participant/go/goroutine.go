package covenant

import (
	"context"
	"reflect"
	"runtime"
	"runtime/pprof"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"unsafe"
)

// A statement whose context was forgotten must not escape from its block. So a block labels its goroutine for the profiler,
// which is the only state that Go passes on to the goroutines that it starts.

const (
	labelKey = "covenant"
	// Every label has this text, because profilers keep one series for each. Its address tells the blocks apart.
	labelText = "transaction"
	// framesAtOnce is how many frames of the stack are looked at in one step.
	framesAtOnce = 128
)

var (
	// blocks has the scope of each block that is running, by the address of its label.
	blocks     sync.Map
	blockCount atomic.Int64
)

// The runtime has promised to keep this function, because runtime/pprof can set labels but not read them: go.dev/issue/67401.
//
//go:linkname labelsOfGoroutine runtime/pprof.runtime_getProfLabel
func labelsOfGoroutine() unsafe.Pointer

// A labelContext takes every Value from a function, so it can serve runtime/pprof without knowing that package's private key.
type labelContext struct {
	context.Context
	answer func(key any) any
}

func (c labelContext) Value(key any) any { return c.answer(key) }

// labelsType is the private type of a set of labels. With it, only runtime/pprof needs to know their layout.
var labelsType = sync.OnceValue(func() (found reflect.Type) {
	labelled := pprof.WithLabels(context.Background(), pprof.Labels())
	pprof.Label(labelContext{labelled, func(key any) any {
		found = reflect.TypeOf(labelled.Value(key)).Elem()
		return nil
	}}, "")
	return found
})

// currentLabels is a context for runtime/pprof that has the labels of this goroutine.
func currentLabels() context.Context {
	labels := reflect.NewAt(labelsType(), labelsOfGoroutine()).Interface()
	return labelContext{context.Background(), func(any) any { return labels }}
}

// blockFrame is the return address that is on a goroutine's stack for as long as it runs a block.
var blockFrame = sync.OnceValue(func() uintptr {
	var frame [1]uintptr
	callBlock(func() { runtime.Callers(2, frame[:]) })
	return frame[0]
})

//go:noinline
func callBlock(block func()) {
	block()
}

func isRunningABlock() bool {
	var frames [framesAtOnce]uintptr
	for skip := 0; blockCount.Load() > 0; skip += framesAtOnce {
		count := runtime.Callers(skip, frames[:])
		if isFound := slices.Contains(frames[:count], blockFrame()); isFound || count < framesAtOnce {
			return isFound
		}
	}
	return false
}

// enter runs the application's code with a context that names the scope. The context keeps naming it afterwards, so that a late
// use gets an error. s is nil for the handler of a request that lacks the header covenant-context.
func enter(ctx context.Context, s *scope, block func(context.Context) error) (err error) {
	if s == nil && ctx.Value(scopeKey{}) != nil {
		// The application has called its own handler, with a context that says where the work belongs.
		return block(ctx)
	}
	if s != nil {
		s.transaction.covenant.openBlocks.Add(1)
		defer s.transaction.covenant.openBlocks.Add(-1)
	}
	ctx = context.WithValue(ctx, scopeKey{}, s)
	label := strings.Clone(labelText)
	blocks.Store(unsafe.StringData(label), s)
	blockCount.Add(1)
	defer func(before context.Context) {
		pprof.SetGoroutineLabels(before)
		blockCount.Add(-1)
		blocks.Delete(unsafe.StringData(label))
	}(currentLabels())
	ctx = pprof.WithLabels(ctx, pprof.Labels(labelKey, label))
	pprof.SetGoroutineLabels(ctx)
	callBlock(func() { err = block(ctx) })
	return err
}

// blockOfGoroutine finds the block that this goroutine runs, or that started it.
func blockOfGoroutine() (s *scope, isOpen, hasReturned bool) {
	label, isLabelled := pprof.Label(currentLabels(), labelKey)
	if !isLabelled {
		return nil, false, false
	}
	found, isOpen := blocks.Load(unsafe.StringData(label))
	s, _ = found.(*scope)
	return s, isOpen, !isOpen
}
