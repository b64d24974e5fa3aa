package binlogdump

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/api/binlogv1/binlogv1connect"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// answerTimeout is how long a control node may be silent before the next is tried. A Read sends
	// a response every second.
	answerTimeout = 5 * time.Second
	dialTimeout   = 2 * time.Second
	// writerWait is how long a request waits for a writer. It exceeds the time of a takeover, and
	// is less than the 60 s for which a replica waits for an answer.
	writerWait = 30 * time.Second
	// maxResponseBytes limits the memory of each stream.
	maxResponseBytes = 64 << 20
)

// Client calls binlogv1.LogService on the control node that writes a log. It is safe for concurrent
// use.
type Client struct {
	http     *http.Client
	password func() string

	mu      sync.Mutex
	nodes   []string          // HOST:PORT
	writers map[string]string // the node that has answered last, by keyspace
}

// NewClient returns a client that knows no control node before Watch runs. node may be nil.
// password returns that of the gateways' server account.
func NewClient(node *transport.Node, password func() string) *Client {
	// With HTTP/1.1 each stream has its own socket, so a slow consumer delays no other, and what it
	// has not read stays in the kernel.
	dialer := transport.Dialer{Node: node, Role: certs.Control, Timeout: dialTimeout}
	return &Client{http: dialer.Client(), password: password, writers: map[string]string{}}
}

// Watch follows the registrations of control nodes until ctx is done. The last ones stay in use
// while etcd is down.
func (c *Client) Watch(ctx context.Context, t *topo.Topo) {
	defer c.http.CloseIdleConnections()
	for nodes := range t.WatchNodes(ctx) {
		var addresses []string
		for _, node := range nodes {
			addresses = append(addresses, node.GetAddress())
		}
		c.setNodes(addresses)
	}
}

func (c *Client) setNodes(addresses []string) {
	// A node that has lost its registration may still be running, and there is no better one.
	if len(addresses) == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.nodes = addresses
}

// candidates returns the nodes in the order in which to try them.
func (c *Client) candidates(keyspace string) []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	writer, isKnown := c.writers[keyspace]
	others := slices.DeleteFunc(slices.Clone(c.nodes), func(address string) bool { return address == writer })
	if isKnown {
		return append([]string{writer}, others...)
	}
	return others
}

// noteOutcome records whether a node has answered as the writer.
func (c *Client) noteOutcome(keyspace, address string, answered bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if answered {
		c.writers[keyspace] = address
	} else if c.writers[keyspace] == address {
		delete(c.writers, keyspace)
	}
}

// isVerdict reports whether err is the writer's answer, which no other node would change. The
// client library uses some of the same codes for a broken stream.
func isVerdict(err error) bool {
	switch connect.CodeOf(err) {
	case connect.CodeOutOfRange, connect.CodeAborted, connect.CodeInvalidArgument, connect.CodeDataLoss:
		return connect.IsWireError(err)
	}
	return false
}

// call is one attempt on one node.
type call func(binlogv1connect.LogServiceClient) error

// tryNodes runs attempt on each node in turn, until it returns nil or a verdict.
func (c *Client) tryNodes(ctx context.Context, keyspace string, attempt call) error {
	var failures error
	for _, address := range c.candidates(keyspace) {
		err := attempt(binlogv1connect.NewLogServiceClient(c.http, "http://"+address,
			connect.WithReadMaxBytes(maxResponseBytes), connect.WithAcceptCompression("gzip", nil, nil)))
		if err != nil && ctx.Err() != nil {
			return context.Cause(ctx)
		}
		answered := err == nil || isVerdict(err)
		c.noteOutcome(keyspace, address, answered)
		if answered {
			return err
		}
		// The causes are not wrapped, because their codes must not pass for the writer's.
		if failures == nil {
			failures = fmt.Errorf("control node %s: %v", address, err)
		} else {
			failures = fmt.Errorf("%w; %s: %v", failures, address, err)
		}
	}
	if failures == nil {
		failures = errors.New("no control node is running")
	}
	return errcode.Wrap(errcode.BinlogUnavailable, failures, keyspace)
}

// awaitWriter repeats tryNodes for up to writerWait.
func (c *Client) awaitWriter(ctx context.Context, keyspace string, attempt call) error {
	backoff := retry.Backoff{Min: 20 * time.Millisecond, Max: 500 * time.Millisecond}
	deadline := time.Now().Add(writerWait)
	for round := 1; ; round++ {
		err := c.tryNodes(ctx, keyspace, attempt)
		if !errcode.Has(err, errcode.BinlogUnavailable) || time.Now().After(deadline) {
			return err
		}
		if retry.Sleep(ctx, backoff.Delay(round)) != nil {
			return context.Cause(ctx)
		}
	}
}

func withToken[T any](c *Client, message *T) *connect.Request[T] {
	request := connect.NewRequest(message)
	request.Header().Set(mergedlog.TokenHeader, mergedlog.Token(c.password()))
	return request
}

// Describe returns what is stored now; its Files is not empty. It waits for a change of the writer,
// and then fails with errcode.BinlogUnavailable.
func (c *Client) Describe(ctx context.Context, log Log) (*binlogv1.DescribeResponse, error) {
	return c.describe(ctx, log, c.awaitWriter)
}

// DescribeNow is Describe, but asks each node only once.
func (c *Client) DescribeNow(ctx context.Context, log Log) (*binlogv1.DescribeResponse, error) {
	return c.describe(ctx, log, c.tryNodes)
}

func (c *Client) describe(
	ctx context.Context, log Log, run func(context.Context, string, call) error,
) (stored *binlogv1.DescribeResponse, err error) {
	request := &binlogv1.DescribeRequest{Keyspace: &log.Keyspace, Uuid: log.Record.Uuid}
	err = run(ctx, log.Keyspace, func(node binlogv1connect.LogServiceClient) error {
		ctx, cancel := context.WithTimeout(ctx, answerTimeout)
		defer cancel()
		response, err := node.Describe(ctx, withToken(c, request))
		if err != nil {
			return err
		}
		if len(response.Msg.GetFiles()) == 0 || response.Msg.End == nil {
			return errors.New("the description of the binlog is incomplete")
		}
		stored = response.Msg
		return nil
	})
	return stored, err
}

// Locate waits until the log has every transaction that was committed before the call, and returns
// its end. ctx must limit the wait. isUrgent is true while writes are paused for the answer.
func (c *Client) Locate(ctx context.Context, log Log, isUrgent bool) (end *binlogv1.LocateResponse, _ error) {
	request := &binlogv1.LocateRequest{Keyspace: &log.Keyspace, Uuid: log.Record.Uuid, IsUrgent: &isUrgent}
	err := c.tryNodes(ctx, log.Keyspace, func(node binlogv1connect.LogServiceClient) error {
		response, err := node.Locate(ctx, withToken(c, request))
		if err != nil {
			return err
		}
		if response.Msg.Position == nil {
			return errors.New("the answer has no position")
		}
		end = response.Msg
		return nil
	})
	return end, err
}
