package covenant

import (
	"context"
	"errors"
	"io"
	"net"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
)

var errLost = status.Error(codes.Unavailable, "the proxy lost it")

// A passage is one unary call at a proxy. Its messages keep every field as an unknown one.
type passage struct {
	ctx             context.Context
	method          string
	request, answer *emptypb.Empty
	forward         func() error
}

func recast(from, to proto.Message) {
	if err := proto.Unmarshal(must(proto.Marshal(from)), to); err != nil {
		panic(err)
	}
}

func listen(t *testing.T) net.Listener {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { _ = listener.Close() }) // A server may have closed it.
	return listener
}

func serveGRPC(t *testing.T, server *grpc.Server) string {
	listener := listen(t)
	go func() { _ = server.Serve(listener) }() // It ends with the test.
	t.Cleanup(server.Stop)
	return listener.Addr().String()
}

func dialGRPC(t *testing.T, address string, opts ...grpc.DialOption) *grpc.ClientConn {
	conn := must(grpc.NewClient("passthrough:///"+address, append(opts, grpc.WithNoProxy(), grpc.WithTransportCredentials(insecure.NewCredentials()))...))
	t.Cleanup(func() { succeed(t, conn.Close()) })
	return conn
}

// proxyTo returns the URL of a proxy to the tests' coordinator, where meddle decides about each call.
func proxyTo(t *testing.T, meddle func(passage) error) string {
	behind := dialGRPC(t, strings.TrimPrefix(env(t, "COVENANT_ENDPOINT"), "http://"))
	return "http://" + serveGRPC(t, grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		method, _ := grpc.MethodFromServerStream(stream)
		p := passage{ctx: stream.Context(), method: path.Base(method), request: &emptypb.Empty{}, answer: &emptypb.Empty{}}
		p.forward = func() error { return behind.Invoke(context.WithoutCancel(p.ctx), method, p.request, p.answer) }
		if err := stream.RecvMsg(p.request); err != nil {
			return err
		}
		if err := meddle(p); err != nil {
			return err
		}
		return stream.SendMsg(p.answer)
	})))
}

// atExecute puts a proxy before the coordinator that meddles only with Execute.
func atExecute(t *testing.T, meddle func(passage) error) func(*Config) {
	url := proxyTo(t, func(p passage) error {
		if p.method != "Execute" {
			return p.forward()
		}
		return meddle(p)
	})
	return func(config *Config) { config.Coordinator = url }
}

// A tap forwards TCP to its targets in turn.
// Once a client has sent the trigger, it cuts that connection in place of the server's answer.
type tap struct {
	address string
	trigger atomic.Pointer[string]
	conns   sync.Map
}

func newTap(t *testing.T, targets ...string) *tap {
	listener := listen(t)
	w := &tap{address: listener.Addr().String()}
	t.Cleanup(w.cutAll)
	go func() {
		for turn := 0; ; turn++ {
			front, err := listener.Accept()
			if err != nil {
				return
			}
			w.conns.Store(front, nil)
			go w.forward(front, must(net.Dial("tcp", targets[turn%len(targets)])))
		}
	}()
	return w
}

func (w *tap) cutAll() {
	w.conns.Range(func(conn, _ any) bool {
		_ = conn.(net.Conn).Close() // It may be closed already.
		return true
	})
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(data []byte) (int, error) { return f(data) }

func (w *tap) forward(front, back net.Conn) {
	var isDoomed atomic.Bool
	pump := func(to writerFunc, from net.Conn) {
		_, err := io.Copy(to, from)
		_ = errors.Join(err, front.Close(), back.Close()) // Either side may end it.
	}
	go pump(func(data []byte) (int, error) {
		if trigger := w.trigger.Load(); trigger != nil && strings.Contains(string(data), *trigger) && w.trigger.CompareAndSwap(trigger, nil) {
			isDoomed.Store(true)
		}
		return back.Write(data)
	}, front)
	pump(func(data []byte) (int, error) {
		if isDoomed.Load() {
			return 0, io.ErrClosedPipe
		}
		return front.Write(data)
	}, back)
}
