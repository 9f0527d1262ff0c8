package covenant

import (
	"context"
	"errors"
	"reflect"
	"sync"
	"unsafe"

	"github.com/jackc/pgx/v5"
)

// pgx has no constructor for LargeObjects, so its private field is set. New checks that this is safe with the program's pgx.

const noLargeObjects = "LargeObjects of this version of pgx cannot join a transaction; call lo_from_bytea, lo_get and lo_put in statements"

// LargeObjects sends its statements through this Tx.
func (tx *pgxTx) LargeObjects() pgx.LargeObjects {
	if canBindLargeObjects() {
		return bound[pgx.LargeObjects](tx)
	}
	if tx.real == nil {
		// The method has no error to return.
		panic(newError(ErrMisuse, "WRONG_DRIVER", noLargeObjects))
	}
	return tx.real.LargeObjects()
}

var canBindLargeObjects = sync.OnceValue(func() bool {
	return canBind(func(objects *pgx.LargeObjects) error { return objects.Unlink(context.Background(), 0) })
})

// canBind reports whether T has nothing but a Tx, and whether use sends its statement through that.
func canBind[T any](use func(*T) error) (isSafe bool) {
	if layout := reflect.TypeFor[T](); layout.NumField() != 1 || layout.Field(0).Type != reflect.TypeFor[pgx.Tx]() {
		return false
	}
	// Any other method of the probe panics, which is a failed check too.
	defer func() { _ = recover() }()
	objects := bound[T](probeTx{})
	return errors.Is(use(&objects), errProbed)
}

func bound[T any](tx pgx.Tx) (objects T) {
	*(*pgx.Tx)(unsafe.Pointer(&objects)) = tx
	return objects
}

var errProbed = errors.New("the statement has reached the probe")

type probeTx struct{ pgx.Tx }

func (probeTx) QueryRow(context.Context, string, ...any) pgx.Row { return probeRow{} }

type probeRow struct{}

func (probeRow) Scan(...any) error { return errProbed }
