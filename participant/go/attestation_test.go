package covenant

import (
	"context"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"
)

func TestAttestationVectors(t *testing.T) {
	role := roleIn(metadata.Pairs(roleHeader, vector("attest_role")))
	own := []*branch{{name: "a", attestation: writeAttestation(1798279200123, role, vector("attest_row"))}}
	full := listPrefix + strings.Repeat("0", maxListsBytes-len(listPrefix)-20) + " early"
	for list, want := range map[string]string{vector("early_list"): vector("attested_list"), vector("list"): vector("list"), full: full} {
		lists := map[string][]byte{"a": []byte(list)}
		attachAttestations(lists, own)
		equal(t, string(lists["a"]), want)
	}
	for _, wrong := range []string{"", "-1", "1'", "4294967296"} {
		equal(t, roleIn(metadata.Pairs(roleHeader, wrong)), "")
	}
}

func TestAttestationsOfEachDriver(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, _ string) {
		asker := s.lookUpAt(t.Context(), 0)
		asker.role = s.column("orders", "SELECT oid FROM pg_roles WHERE rolname = current_user")[0]
		asker.renewAt = time.Now().Add(testTimeout)
		s.directory.entries["orders"] = asker
		// An argument lets pgx, and then the library, prepare its statements.
		for id, args := range [][]any{nil, {0}} {
			var orders *branch
			succeed(t, s.run("", func(ctx context.Context) error {
				succeed(t, s.exec(ctx, "orders", "INSERT INTO go_item VALUES ("+strconv.Itoa(id)+", "+[]string{"0", "$1"}[id]+")", args...))
				in, _ := scopeIn(ctx)
				orders = in.transaction.branches[0]
				return s.insert(ctx, id, "stock")
			}))
			equal(t, orders.attestation != "", !strings.HasSuffix(t.Name(), "pq"))
		}
		equal(t, s.items(), "[0 1] [0 1]")
	})
}
