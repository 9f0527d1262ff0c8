package covenant

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"covenant.example/covenant.git/participant/go/internal/wire"
)

// docs/reference/sql-branches.md specifies the formats of this file.
const (
	contextHeader = "covenant-context"
	receiptHeader = "covenant-receipt"
	listPrefix    = "covenant-sql/"
	xaFormat      = "1131378277"

	maxListedBranches    = 32
	maxListsBytes        = 4 << 10
	maxReceiptCharacters = 6000
	// maxWrittenDatabases is how many lists fit, because the shortest has 88 bytes.
	maxWrittenDatabases = maxListsBytes / 88
)

var (
	contextForm = regexp.MustCompile(`^1 ([0-9a-f]{32}) ([1-9][0-9]{0,12}) ([1-9][0-9]{0,12}) ([0-9a-f]{32}) ([0-9a-f]{16})$`)
	numbersForm = regexp.MustCompile(`^( [0-9a-f]{12}){1,32}$`)
)

// A stamp is what all branches of one transaction share. Its texts are hex digits, so they are safe in SQL.
type stamp struct {
	id, log           string
	created, deadline int64
}

// An xaID names one branch.
type xaID struct {
	gtrid, bqual, number string
	deadline             int64
}

// newNumber numbers a branch. Those of the root begin with ffffff, which tells an operator that every commit includes them.
func newNumber(isRoot bool) string {
	if isRoot {
		return "ffffff" + randomHex(6)
	}
	return randomHex(12)
}

func randomHex(digits int) string {
	bytes := make([]byte, digits/2)
	rand.Read(bytes)
	return hex.EncodeToString(bytes)
}

// newID ends with the time of the first run, which says which transaction of a deadlock is the youngest.
func newID(begun time.Time) string {
	return fmt.Sprintf("%s%012x", randomHex(20), begun.UnixMilli()&(1<<48-1))
}

func hexOf(high, low uint64) string {
	return fmt.Sprintf("%016x%016x", high, low)
}

func tagOf(database string) string {
	digest := sha256.Sum256([]byte(database))
	return hex.EncodeToString(digest[:6])
}

func (s stamp) branch(database, number string) xaID {
	return xaID{fmt.Sprintf("%s.%d.%d", s.id, s.created, s.deadline), fmt.Sprintf("%s.%s.%s", s.log, tagOf(database), number), number, s.deadline}
}

// label tells the agent which transaction a session of PostgreSQL works for.
func (s stamp) label() string {
	return "covenant " + s.id + " " + s.log[:16]
}

func (x xaID) String() string {
	return x.gtrid + "." + x.bqual
}

func (x xaID) forPostgres() string {
	return xaFormat + "_" + base64.StdEncoding.EncodeToString([]byte(x.gtrid)) + "_" + base64.StdEncoding.EncodeToString([]byte(x.bqual))
}

func (x xaID) forMySQL() string {
	return "'" + x.gtrid + "','" + x.bqual + "'," + xaFormat
}

func (s stamp) writeList(numbers []string) []byte {
	list := fmt.Appendf(nil, "%s1 %s %d %d", listPrefix, s.log, s.created, s.deadline)
	for _, number := range numbers {
		list = append(append(list, ' '), number...)
	}
	return list
}

// readList returns nil unless the operation is a list of this transaction.
func (s stamp) readList(operation []byte) []string {
	if rest, ok := strings.CutPrefix(string(operation), string(s.writeList(nil))); ok && numbersForm.MatchString(rest) {
		return strings.Fields(rest)
	}
	return nil
}

func (s stamp) writeContext(child string) string {
	return fmt.Sprintf("1 %s %d %d %s %s", s.id, s.created, s.deadline, s.log, child)
}

func readContext(header string) (whole stamp, child string, ok bool) {
	found := contextForm.FindStringSubmatch(header)
	if found == nil {
		return stamp{}, "", false
	}
	// Thirteen digits always fit.
	created, _ := strconv.ParseInt(found[2], 10, 64)
	deadline, _ := strconv.ParseInt(found[3], 10, 64)
	return stamp{id: found[1], log: found[4], created: created, deadline: deadline}, found[5], true
}

func writeReceipt(receipt *wire.Receipt) (string, error) {
	encoded, err := proto.MarshalOptions{Deterministic: true}.Marshal(receipt)
	header := base64.RawURLEncoding.EncodeToString(encoded)
	if len(header) > maxReceiptCharacters {
		return "", fmt.Errorf("the receipt has %d characters; at most %d fit into a header, so use smaller events and operations", len(header), maxReceiptCharacters)
	}
	return header, err
}

// readReceipt returns nil if the header is malformed, or belongs to another call.
func readReceipt(header, child string) *wire.Receipt {
	if len(header) > maxReceiptCharacters {
		return nil
	}
	receipt := &wire.Receipt{}
	if encoded, err := base64.RawURLEncoding.DecodeString(header); err != nil || proto.Unmarshal(encoded, receipt) != nil || receipt.GetChild() != child {
		return nil
	}
	return receipt
}
