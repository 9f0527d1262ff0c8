package client

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"math/big"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"time"
)

const (
	rereadAfter  = 250 * time.Millisecond
	maxFileBytes = 4 << 20
	renewalWait  = time.Second
)

// Credentials name the files for an https address. An empty field takes its value from the variable in its comment.
// Changed files are used without a restart.
type Credentials struct {
	// Dir is a directory from `covenant pki issue` (COVENANT_TLS_DIR). Each other field replaces one of its files.
	Dir        string
	CA         string // COVENANT_TLS_CA replaces ca.crt.
	Cert       string // COVENANT_TLS_CERT replaces tls.crt.
	Key        string // COVENANT_TLS_KEY replaces tls.key.
	AccessFile string // COVENANT_ACCESS_FILE replaces access.
	TokenFile  string // COVENANT_TOKEN_FILE replaces token. Without it, COVENANT_TOKEN may hold the token itself.
}

var (
	tokenForm = regexp.MustCompile(`^[A-Za-z0-9._~+/-]+=*$`)
	// `echo >>` may have joined a revocation to the line before it, so it need not begin a line.
	revocation   = regexp.MustCompile(`(?m)(un)?revoked[ \t]+([0-9a-fA-F:-]+)[ \t\r]*(?:$|#)`)
	commentedOut = regexp.MustCompile(`(?m)^[ \t]*#[ \t]*revoked[ \t]`)
)

// trust is what the files held at one moment. It never changes.
type trust struct {
	texts       map[string]string
	authorities *x509.CertPool
	own         tls.Certificate
	token       string
	revoked     map[string]bool
}

// credentialFiles follows the files. Their names in a directory are the keys of its maps.
type credentialFiles struct {
	paths      map[string]string
	isRequired map[string]bool
	token      string
	log        *slog.Logger

	mu     sync.Mutex
	latest *trust
	readAt time.Time
}

func (c Credentials) open(log *slog.Logger) (*credentialFiles, error) {
	f := &credentialFiles{paths: map[string]string{}, isRequired: map[string]bool{}, log: log}
	dir := cmp.Or(c.Dir, os.Getenv("COVENANT_TLS_DIR"))
	for name, path := range map[string]string{
		"ca.crt":  cmp.Or(c.CA, os.Getenv("COVENANT_TLS_CA")),
		"tls.crt": cmp.Or(c.Cert, os.Getenv("COVENANT_TLS_CERT")),
		"tls.key": cmp.Or(c.Key, os.Getenv("COVENANT_TLS_KEY")),
		"access":  cmp.Or(c.AccessFile, os.Getenv("COVENANT_ACCESS_FILE")),
		"token":   cmp.Or(c.TokenFile, os.Getenv("COVENANT_TOKEN_FILE")),
	} {
		if path != "" {
			f.paths[name], f.isRequired[name] = path, true
		} else if dir != "" {
			f.paths[name] = filepath.Join(dir, name)
		}
	}
	if token := os.Getenv("COVENANT_TOKEN"); token != "" && !f.isRequired["token"] {
		f.token = token
		delete(f.paths, "token")
	}
	f.isRequired["ca.crt"] = true
	if f.paths["ca.crt"] == "" {
		return nil, untrusted("TLS_FILES", "https needs the server's authority; set COVENANT_TLS_DIR to a directory from `covenant pki issue ROLE NAME`")
	}
	for deadline := time.Now().Add(renewalWait); ; time.Sleep(rereadAfter) {
		f.latest = &trust{}
		err := f.reload()
		if err == nil {
			return f, nil
		}
		// A renewal cannot replace a certificate and its key at once, and a new client has no older pair to use meanwhile.
		lacksPair := f.latest.texts["tls.crt"] != "" && f.latest.own.Leaf == nil
		if !lacksPair || time.Now().After(deadline) {
			return nil, untrusted("TLS_FILES", "%v", err)
		}
	}
}

// current returns the same value until a file changes, and nil for a connection without TLS.
func (f *credentialFiles) current() *trust {
	if f == nil {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if time.Since(f.readAt) > rereadAfter {
		if err := f.reload(); err != nil {
			f.log.Error("covenant: a changed TLS file was not loaded", "error", err)
		}
	}
	return f.latest
}

// reload keeps the old value of each part that is unusable, so that a half-copied key delays no revocation.
func (f *credentialFiles) reload() error {
	f.readAt = time.Now()
	texts := map[string]string{}
	if f.token != "" {
		texts["token"] = f.token
	}
	var problems []error
	for name, path := range f.paths {
		text, err := readText(path)
		if err != nil && (f.isRequired[name] || !errors.Is(err, fs.ErrNotExist)) {
			problems = append(problems, fmt.Errorf("%w; give a readable file from `covenant pki issue`", err))
			texts[name] = ""
		} else if err == nil {
			texts[name] = text
		}
	}
	if maps.Equal(texts, f.latest.texts) {
		return nil
	}
	next := *f.latest
	next.texts, f.latest = texts, &next
	next.loadRevocations()
	return cmp.Or(errors.Join(problems...), errors.Join(next.loadAuthorities(f.paths), next.loadOwn(f.paths), next.loadToken(f.paths)))
}

func readText(path string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer func() { _ = file.Close() }()
	text, err := io.ReadAll(io.LimitReader(file, maxFileBytes+1))
	if len(text) > maxFileBytes {
		return "", fmt.Errorf("%s is larger than %d bytes", path, maxFileBytes)
	}
	// Editors add a BOM, and `cat` joins files that lack a last line break.
	text = bytes.ReplaceAll(text, []byte("\ufeff"), nil)
	return strings.ReplaceAll(string(text), "----------BEGIN", "-----\n-----BEGIN"), err
}

func (t *trust) loadAuthorities(paths map[string]string) error {
	pool, text := x509.NewCertPool(), t.texts["ca.crt"]
	if !pool.AppendCertsFromPEM([]byte(text)) || strings.Count(text, "-BEGIN CERTIFICATE-") != strings.Count(text, "-END CERTIFICATE-") {
		return fmt.Errorf("%s must hold whole certificates in PEM; copy it again", paths["ca.crt"])
	}
	t.authorities = pool
	return nil
}

func (t *trust) loadOwn(paths map[string]string) error {
	chain, hasChain := t.texts["tls.crt"]
	key, hasKey := t.texts["tls.key"]
	if !hasChain && !hasKey && t.own.Leaf == nil {
		return nil
	}
	own, err := tls.X509KeyPair([]byte(chain), []byte(key))
	if err != nil {
		return fmt.Errorf("%s and %s must hold a certificate and its key in PEM (%w); copy both again", paths["tls.crt"], paths["tls.key"], err)
	}
	t.own = own
	return nil
}

func (t *trust) loadToken(paths map[string]string) error {
	text, hasToken := t.texts["token"]
	if text = strings.TrimSpace(text); hasToken && !tokenForm.MatchString(text) {
		return fmt.Errorf("%s must hold one ASCII word, without quotes or a variable's name", cmp.Or(paths["token"], "COVENANT_TOKEN"))
	}
	t.token = text
	return nil
}

// loadRevocations never lifts one, because an emptied or truncated file looks valid.
func (t *trust) loadRevocations() {
	revoked := map[string]bool{}
	maps.Copy(revoked, t.revoked)
	for _, found := range revocation.FindAllStringSubmatch(commentedOut.ReplaceAllString(t.texts["access"], "#"), -1) {
		digits := strings.NewReplacer(":", "", "-", "").Replace(found[2])
		if serial, ok := new(big.Int).SetString(digits, 16); ok && found[1] == "" {
			revoked[serial.Text(16)] = true
		}
	}
	t.revoked = revoked
}
