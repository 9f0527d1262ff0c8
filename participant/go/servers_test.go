package covenant

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"covenant.example/covenant.git/participant/go/client"
	"covenant.example/covenant.git/participant/go/covenantv1"
)

// freeAddress refuses connections until the test listens there. It stays bound, so the kernel gives it to nobody else.
func freeAddress(t *testing.T) string {
	socket := must(syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0))
	syscall.CloseOnExec(socket)
	t.Cleanup(func() { succeed(t, syscall.Close(socket)) })
	succeed(t, syscall.SetsockoptInt(socket, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1))
	succeed(t, syscall.Bind(socket, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}))
	return fmt.Sprint("127.0.0.1:", must(syscall.Getsockname(socket)).(*syscall.SockaddrInet4).Port)
}

// command runs a program without the variables that point to the tests' own coordinator.
func command(dir, program string, args ...string) *exec.Cmd {
	cmd := exec.Command(program, args...)
	cmd.Dir = dir
	for _, variable := range os.Environ() {
		if !strings.HasPrefix(variable, "COVENANT_") {
			cmd.Env = append(cmd.Env, variable)
		}
	}
	return cmd
}

func output(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	text, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v\n%s", cmd, err, text)
	}
	return strings.TrimSpace(string(text))
}

func start(t *testing.T, dir, program string, args ...string) (*os.Process, *bufio.Reader) {
	cmd := command(dir, program, args...)
	stdout := must(cmd.StdoutPipe())
	if err := cmd.Start(); err != nil {
		t.Fatalf("%v; tests/install-packages installs what the tests need", err)
	}
	t.Cleanup(func() { _ = careless(cmd.Process.Kill(), cmd.Wait()) })
	return cmd.Process, bufio.NewReader(stdout)
}

// startCovenant returns once the server has said where it listens.
func startCovenant(t *testing.T, dir, line string) (*os.Process, string) {
	process, stdout := start(t, dir, env(t, "TEST_COMMAND"), strings.Fields(line)...)
	var said struct{ Listen string }
	if err := json.NewDecoder(stdout).Decode(&said); err != nil {
		t.Fatalf("`covenant %s` did not start: %v", line, err)
	}
	return process, said.Listen
}

func TestCertificatesAndTokens(t *testing.T) {
	dir := t.TempDir()
	for _, line := range []string{"init", "issue coordinator c1", "issue participant p", "issue caller shop", "issue caller till --token", "init --dir other", "issue caller shop --dir other"} {
		output(t, command(dir, env(t, "TEST_COMMAND"), strings.Fields("pki "+line)...))
	}
	file := func(path string) string { return filepath.Join(dir, path) }
	write := func(path, text string) { succeed(t, os.WriteFile(file(path), []byte(text), 0o600)) }
	write("pki/coordinator-c1/access", readFile(file("pki/access")))
	_, address := startCovenant(t, dir, "serve --init --data-dir=c1 --listen=127.0.0.1:0 --tls-dir=pki/coordinator-c1")
	get := func(c *client.Client) error {
		_, err := c.Get(t.Context(), "T", time.Time{})
		return err
	}
	as := func(credentials client.Credentials, address string) *client.Client {
		return newClient(t, client.Config{Coordinator: "https://" + address, Credentials: credentials})
	}
	shop := client.Credentials{Dir: file("pki/caller-shop")}
	succeed(t, get(as(client.Credentials{Dir: file("pki/caller-till")}, address)))
	succeed(t, get(as(shop, freeAddress(t)+",https://"+address)))
	equal(t, reasonOf(get(as(client.Credentials{Dir: file("other/caller-shop")}, address))), "UNKNOWN_AUTHORITY")
	_, impostor := startCovenant(t, dir, "ledger --name=p --data-dir=p --listen=127.0.0.1:0 --tls-dir=pki/participant-p --coordinator=https://"+address)
	equal(t, reasonOf(get(as(shop, impostor))), "WRONG_ROLE")

	_, err := client.New(client.Config{Coordinator: "https://" + address, Credentials: client.Credentials{Dir: file("missing")}})
	equal(t, reasonOf(err), "TLS_FILES")
	t.Setenv("COVENANT_TLS_CA", file("pki/ca.crt"))
	t.Setenv("COVENANT_TOKEN", "wrong")
	equal(t, reasonOf(get(as(client.Credentials{}, address))), "TOKEN_REFUSED")
	t.Setenv("COVENANT_TOKEN", readFile(file("pki/caller-till/token")))
	succeed(t, get(as(client.Credentials{}, address)))

	// A client that starts between a new certificate and its key waits for the key. Opening a pipe waits for its reader,
	// so exactly the first read gets another key.
	t.Setenv("COVENANT_TOKEN", "")
	output(t, command(shop.Dir, "sh", "-ec", "mv tls.key new.key; mkfifo tls.key"))
	start(t, shop.Dir, "sh", "-ec", "exec >tls.key; mv new.key tls.key; cat ../participant-p/tls.key")
	succeed(t, get(as(shop, address)))
	_, err = client.New(client.Config{Coordinator: "https://" + address, Credentials: client.Credentials{Dir: shop.Dir, Key: file("pki/participant-p/tls.key")}})
	equal(t, reasonOf(err), "TLS_FILES")

	// A running client keeps its key when the file breaks, and still learns of a revocation.
	running := as(shop, address)
	succeed(t, get(running))
	server := must(tls.LoadX509KeyPair(file("pki/coordinator-c1/tls.crt"), file("pki/coordinator-c1/tls.key")))
	write("pki/caller-shop/tls.key", "half")
	write("pki/caller-shop/access", "revoked "+server.Leaf.SerialNumber.Text(16)+"\n")
	eventually(t, "the server is refused", func() bool { return get(running) != nil })
	equal(t, reasonOf(get(running)), "CERTIFICATE_REVOKED")
}

// startEtcd returns the directory and the command line for the members of a cluster.
func startEtcd(t *testing.T) (dir, serve string) {
	dir, etcd, peers := t.TempDir(), freeAddress(t), "http://"+freeAddress(t)
	start(t, dir, "etcd", "--data-dir=etcd", "--listen-client-urls=http://"+etcd, "--advertise-client-urls=http://"+etcd, "--listen-peer-urls="+peers,
		"--initial-advertise-peer-urls="+peers, "--initial-cluster=default="+peers, "--heartbeat-interval=20", "--election-timeout=200")
	succeed(t, os.WriteFile(filepath.Join(dir, "config.toml"), []byte("[cluster]\nlease_ms = 2000\n"), 0o600))
	return dir, "serve --init --config=config.toml --log=etcd://" + etcd + "/go"
}

func TestAClientFollowsTheOwnerOfACluster(t *testing.T) {
	t.Parallel()
	dir, serve := startEtcd(t)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	owner, first := startCovenant(t, dir, serve+" --name=c1 --data-dir=c1 --listen="+freeAddress(t))
	created := time.Now()
	must(newClient(t, client.Config{Coordinator: "http://" + first}).Abort(ctx, "T", created))
	_, second := startCovenant(t, dir, serve+" --name=c2 --data-dir=c2 --listen="+freeAddress(t))

	told := newClient(t, client.Config{Coordinator: "http://" + second})
	listed := newClient(t, client.Config{Coordinator: "http://" + freeAddress(t) + ", http://" + second + ",http://" + first})
	for _, c := range []*client.Client{told, listed} {
		equal(t, must(c.Get(ctx, "T", created)).GetOutcome(), covenantv1.Outcome_OUTCOME_ABORTED)
	}
	// A frozen owner closes no connection, so the client has to notice its silence.
	succeed(t, owner.Signal(syscall.SIGSTOP))
	for _, c := range []*client.Client{listed, told} {
		equal(t, must(c.Abort(ctx, "U", created)).GetOutcome(), covenantv1.Outcome_OUTCOME_ABORTED)
	}
}

func TestOneAddressOfABalancerIsEnough(t *testing.T) {
	t.Parallel()
	dir, serve := startEtcd(t)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	// Nothing answers at the advertised address, so the hints are of no use.
	serve += " --listen=127.0.0.1:0 --advertise=http://" + listen(t).Addr().String()
	owner, first := startCovenant(t, dir, serve+" --name=c1 --data-dir=c1")
	created := time.Now()
	must(newClient(t, client.Config{Coordinator: "http://" + first}).Abort(ctx, "T", created))
	_, second := startCovenant(t, dir, serve+" --name=c2 --data-dir=c2")

	// The lucky client meets the owner first, and so sees no sign of a cluster.
	lucky := newClient(t, client.Config{Coordinator: "http://" + newTap(t, first, second).address})
	unlucky := newClient(t, client.Config{Coordinator: "http://" + newTap(t, second, first).address})
	must(unlucky.Get(ctx, "T", created))
	events := must(lucky.Subscribe(ctx, &covenantv1.SubscribeRequest{}))
	succeed(t, owner.Signal(syscall.SIGSTOP))
	var err error
	for err == nil {
		_, err = events.Next()
	}
	// gRPC's keep-alive would end the stream too, but much later.
	if strings.Contains(err.Error(), "keepalive") {
		t.Fatalf("the client did not leave the frozen owner by itself: %v", err)
	}
	for _, c := range []*client.Client{lucky, unlucky} {
		equal(t, must(c.Abort(ctx, "U", created)).GetOutcome(), covenantv1.Outcome_OUTCOME_ABORTED)
	}
}

func TestTheOnlyWriterCommitsAloneAndSoMayNotify(t *testing.T) {
	url := env(t, "ORDERS_URL")
	_, address := startCovenant(t, t.TempDir(), "serve --init --data-dir=c1 --listen=127.0.0.1:0 --database=jobs="+url+" --database=prices="+url)
	pool := Pgx(openPgx(t, url))
	s := newShop(t, func(c *Config) {
		c.Coordinator, c.KeysIn, c.Databases = "http://"+address, "jobs", map[string]Pool{"jobs": pool, "prices": pool}
	})
	queue := func(key, inPrices string) error {
		return s.run(key, func(ctx context.Context) error {
			return errors.Join(s.exec(ctx, "prices", inPrices), s.exec(ctx, "jobs", "NOTIFY job; INSERT INTO go_item VALUES (1, 0)"))
		})
	}
	isKind(t, queue("", "SELECT 1; INSERT INTO go_item VALUES (2, 0)"), ErrAborted, "NOTIFY")
	isKind(t, queue("a job", "SELECT 1"), ErrAborted, "NOTIFY")
	succeed(t, queue("", "SELECT * FROM go_item"))
	equal(t, s.items(), "[1] []")
}
