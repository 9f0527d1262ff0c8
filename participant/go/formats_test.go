package covenant

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"covenant.example/covenant.git/participant/go/covenantv1"
	"covenant.example/covenant.git/participant/go/internal/sqltext"
	"covenant.example/covenant.git/participant/go/internal/wire"
)

func readFile(path string) string {
	return string(must(os.ReadFile(path)))
}

func vector(name string) string {
	_, rest, _ := strings.Cut(readFile("../../proto/agent/vectors.txt"), "\n"+name+" = ")
	value, _, _ := strings.Cut(rest, "\n")
	return value
}

func TestVectors(t *testing.T) {
	whole, child, _ := readContext(vector("context"))
	equal(t, []any{whole.id, whole.log, whole.created, whole.deadline, child},
		[]string{vector("transaction_id"), vector("log"), vector("created"), vector("deadline"), vector("child")})
	equal(t, whole.writeContext(child), vector("context"))
	id := whole.branch(vector("database"), vector("number"))
	equal(t, []string{id.String(), id.forPostgres(), id.forMySQL()}, []string{vector("xa_id"), vector("postgres"), vector("mysql")})
	numbers := []string{vector("number"), "ffffffffffff"}
	equal(t, string(whole.writeList(numbers)), vector("list"))
	equal(t, whole.readList([]byte(vector("list"))), numbers)
	lists := map[string][]byte{"a": whole.writeList(numbers), "b": []byte(vector("list_with_key")), "ledger": []byte("own")}
	askForEarlyAnswer(lists)
	equal(t, fmt.Sprintf("%s", lists), map[string]string{"a": vector("early_list"), "b": vector("list_with_key") + " early", "ledger": "own"})
	full := map[string][]byte{"a": []byte(listPrefix + strings.Repeat("0", maxListsBytes-len(listPrefix)-11))}
	askForEarlyAnswer(full)
	equal(t, len(full["a"]), maxListsBytes-11)
	receipt := &wire.Receipt{
		Child:    child,
		Branches: []*covenantv1.Branch{{Participant: "orders", Operation: whole.writeList(numbers)}},
		Events:   []*covenantv1.Event{{Type: "OrderPlaced", Subject: "order-17", Data: []byte(`{"id":"??>"}`)}},
	}
	equal(t, must(writeReceipt(receipt)), vector("receipt"))
	equal(t, readReceipt(vector("receipt"), child), receipt)
	equal(t, whole.label(), vector("label"))

	root := tree{own: &wire.TreeNode{Participants: []string{"orders"}}}
	flight := tree{own: &wire.TreeNode{Name: "flight", Events: 1}}
	flight.adoptCall("airline/book", &wire.Tree{Nodes: []*wire.TreeNode{{Participants: []string{"seats"}}}})
	root.adopt(flight.whole())
	equal(t, root.forList(), " "+vector("tree"))
}

func TestATreeNeverFailsACommit(t *testing.T) {
	root := tree{own: &wire.TreeNode{}}
	equal(t, []any{root.forList() == "", root.forReceipt() == nil}, "[true true]")
	root.adoptCall("a\xff"+strings.Repeat("ไ", 30), &wire.Tree{Nodes: []*wire.TreeNode{{}, {Depth: 2}}})
	equal(t, []any{len(root.below), root.below[0].GetName()}, []any{1, "a\uFFFD" + strings.Repeat("ไ", 20)})
	for range 999 {
		root.adoptCall("", nil)
	}
	fitted := root.fitted()
	equal(t, []any{len(fitted.GetNodes()) + int(fitted.GetOmitted()), proto.Size(fitted) <= maxTreeBytes, proto.Size(fitted) > maxTreeBytes-6}, "[1001 true true]")

	whole, _, _ := readContext(vector("context"))
	for databases, hasTree := range map[int]bool{2: true, 40: false} {
		all := newWork()
		for i := range databases {
			all.addBranches(fmt.Sprint("d", i), vector("number"))
		}
		lists := must(all.branches(whole, nil, root.forList()))
		equal(t, []bool{strings.Contains(string(lists["d0"]), " tree:"), strings.Contains(string(lists["d1"]), " tree:")}, []bool{hasTree, false})
	}
}

func TestNoOtherSpellingIsRead(t *testing.T) {
	whole, child, _ := readContext(vector("context"))
	for _, change := range [][2]string{{"a", "A"}, {"0", "'"}, {" 17", " 017"}, {" 17", " +17"}, {" ", "  "}, {"1 ", "2 "}, {"6677", "6677\n"}} {
		if _, _, ok := readContext(strings.Replace(vector("context"), change[0], change[1], 1)); ok {
			t.Errorf("a context with %q was read", change[1])
		}
	}
	list, receipt := vector("list"), vector("receipt")
	for _, wrong := range []string{list[:len(list)-1], list[:len(list)-26], strings.Replace(list, "/1", "/2", 1), " 00000000002a"} {
		equal(t, whole.readList([]byte(wrong)) == nil, true)
	}
	for _, wrong := range []string{"", "a", receipt + "=", receipt[:len(receipt)-4], receipt + "," + receipt, strings.Repeat(receipt, 40)} {
		equal(t, readReceipt(wrong, child) == nil, true)
	}
	equal(t, readReceipt(receipt, "0011223344556678") == nil, true)
}

func TestOnlyStatementsThatEndTheTransactionAreFound(t *testing.T) {
	for _, harmless := range []string{
		"", "ROLLBACK TO a", "rollback work to a", "-- commit it\nSELECT 1", "PREPARE p AS SELECT 1",
		"CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT CASE WHEN true THEN 1 END; END", "CREATE PROCEDURE p() BEGIN ATOMIC END",
		`SELECT ';COMMIT', 1 AS ";end"`, `SELECT E'\';COMMIT'`, `SELECT '\'`, "SELECT 1 AS a$$", "SELECT $1", "SELECT 'it''s; end'",
		"DO $a$ BEGIN PERFORM $$;$$; END $a$", "/* /* */ ;COMMIT */ SELECT 1",
	} {
		equal(t, sqltext.EndingIn(harmless, false), "")
		for _, ending := range []string{"COMMIT", "\n end;", "Rollback work", "/**/abort", "PREPARE TRANSACTION 'x'", "commit and chain"} {
			if text := harmless + ";" + ending + "; SELECT '$$'"; sqltext.EndingIn(text, false) == "" {
				t.Errorf("nothing was found in %q", text)
			}
		}
	}
	equal(t, sqltext.EndingIn(`SELECT '\''; COMMIT; SELECT ''`, true), "COMMIT")
}

func TestGeneratedFilesAreCurrent(t *testing.T) {
	var sums strings.Builder
	for _, path := range must(filepath.Glob("../../proto/covenant/v1/*.proto")) {
		fmt.Fprintf(&sums, "%x  %s\n", sha256.Sum256([]byte(readFile(path))), strings.TrimPrefix(path, "../../proto/"))
	}
	isCurrent := slices.Equal(slices.Sorted(strings.Lines(sums.String())), slices.Sorted(strings.Lines(readFile("testdata/proto.sha256"))))
	if !isCurrent || readFile("inbox/outbox.sql") != readFile("../outbox/sql/outbox.sql") {
		t.Fatal("a .proto file or outbox.sql has changed; run `go generate` in participant/go, with buf on the PATH")
	}
}
