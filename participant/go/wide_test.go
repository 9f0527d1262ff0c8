package covenant

import (
	"context"
	"fmt"
	"testing"
	"time"

	"covenant.example/covenant.git/participant/go/covenanttest"
)

func TestOneWrittenDatabaseTooManyIsRefusedAtOnce(t *testing.T) {
	const most, refusal = 46, "TOO_LARGE: the transaction writes to more than 46 databases"
	shards := make([]string, most+2)
	s := newShop(t, func(config *Config) {
		for i := range shards {
			shards[i] = fmt.Sprint("shard", i)
			config.Databases[shards[i]] = config.Databases["orders"]
		}
	})
	// One agent's answer stands for all names, because so many agents would be slow.
	known, failure := s.directory.lookUp(t.Context(), "orders")
	equal(t, failure == nil, true)
	known.renewAt = time.Now().Add(time.Hour)
	for _, name := range shards {
		s.directory.entries[name] = known
	}
	const read, write = "SELECT 1", "DELETE FROM go_item"
	each := func(ctx context.Context, query string, names ...string) {
		for _, name := range names {
			succeed(t, s.exec(ctx, name, query))
		}
	}

	for _, last := range []string{shards[most], "stock"} {
		s.refused(ErrMisuse, refusal, func(ctx context.Context) error {
			each(ctx, read, shards...)
			each(ctx, write, shards[:most]...)
			succeed(t, s.insert(ctx, 1, shards[0]))
			each(ctx, read, last)
			isKind(t, Nested(ctx, "", func(ctx context.Context) error {
				isKind(t, s.exec(ctx, last, write), ErrMisuse, refusal)
				return nil
			}), ErrMisuse, refusal)
			return nil
		})
	}

	// A commit prepares a branch in MySQL even if it has only read.
	s.refused(ErrMisuse, refusal, func(ctx context.Context) error {
		each(ctx, write, shards[:most]...)
		each(ctx, read, "stock")
		return nil
	})

	// Only the commit learns of these writes. Preparing them would use up max_prepared_transactions, with another error.
	s.refused(ErrMisuse, refusal, func(ctx context.Context) error {
		each(ctx, "SELECT pg_current_xact_id()", shards...)
		return nil
	})

	covenanttest.Start(t)
	succeed(t, s.run("", func(ctx context.Context) error {
		each(ctx, write, shards...)
		return nil
	}))
}
