package fault

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

const (
	// hostileConnections is the connection limit of the gateway under attack. Well-behaved clients
	// count toward it.
	hostileConnections = 400
	// numAttackers is the number of clients in a mass attack.
	numAttackers = 100
	// clientWriteTimeout is how long the gateway waits for a client that does not read.
	clientWriteTimeout = 3 * time.Second
	// hostileMemory is the gateway's memory limit. The garbage collector keeps the heap below it as
	// long as the live data fits. Half of it is the budget for large statements.
	hostileMemory = 512 * mib
	// memoryOverhead is the resident memory allowed beyond the limit: the binary's pages (30 MiB)
	// and memory that the Go runtime does not track.
	memoryOverhead = 96 * mib
	// maxPacket is the gateway's maximum command size.
	maxPacket = 64 * mib
)

// attack is one kind of client misbehavior. Its run function returns the number of clients, and an
// error if the gateway handled any of them incorrectly.
type attack struct {
	name string
	run  func(*gateway) (clients int, err error)
	// wantLogged requires at least one log line about the attackers, and at most one per client.
	wantLogged bool
}

var attacks = []attack{
	{name: "a command before login", run: commandBeforeLogin, wantLogged: true},
	{name: "a TLS handshake that stops half way", run: partialTLS, wantLogged: true},
	{name: "lengths of 1 GB inside packets", run: falseLengths, wantLogged: true},
	{name: "wrong sequence ids", run: wrongSequenceID, wantLogged: true},
	{name: "16 MB announced and never sent", run: partialPackets},
	{name: "a command of 1 GB", run: oversizedCommand, wantLogged: true},
	{name: "unbounded long data", run: longData},
	{name: "a statement of 60 MB", run: largeStatements},
	{name: "many statements of 20 MB at once", run: concurrentLargeStatements},
	{name: "large statements that stop half way", run: partialLargeStatements, wantLogged: true},
	{name: "unread results", run: unreadResults, wantLogged: true},
	{name: "deeply nested statements", run: deepNesting},
	{name: "thousands of prepared statements", run: leakPreparedStatements},
	{name: "a local file without end of line", run: endlessLine},
	{name: "more connections than the limit", run: connectionFlood},
}

// hostileClients runs the attacks alongside a normal load. The load must see no errors, and the
// gateway must stay within its memory limit.
func hostileClients(w *fixture) {
	g := w.startGateway("--max-connections", fmt.Sprint(hostileConnections), "--write-timeout",
		clientWriteTimeout.String(),
		"--max-packet", fmt.Sprint(maxPacket), "--memory", fmt.Sprint(hostileMemory))
	l := g.startLoad(strict)
	handshakes := g.startHandshakeAttack()
	for _, a := range attacks {
		w.t.Run(a.name, func(t *testing.T) {
			g := g.forSubtest(t)
			size, before := logSize(t, g.process()), g.newConnectionID()
			g.resetPeak()
			began := time.Now()
			clients, err := a.run(g)
			if err != nil {
				t.Error(err)
			}
			g.checkAlive()
			lines := attackLines(logSince(t, g.process(), size), before, math.MaxInt)
			t.Logf("%d clients, %.1f s: peak gateway memory %d MiB, %d log lines",
				clients, time.Since(began).Seconds(), g.checkPeakMemory()/mib, len(lines))
			if a.wantLogged || len(lines) > 0 {
				wantLines(t, lines, clients)
			}
			g.WaitFor("all memory to be released", func() error {
				used, err := g.metric("pelorus_gateway_memory_bytes", `state="used"`)
				if err == nil && used > 0 {
					err = fmt.Errorf("%d bytes are in use", used)
				}
				return err
			})
		})
	}
	w.t.Run("garbage and silence before login", func(t *testing.T) { handshakes.check(g.forSubtest(t)) })
	l.waitProgress()
	l.stop()
}

// checkPeakMemory checks that the gateway's memory has stayed within the limit since resetPeak. It
// returns the peak.
func (g *gateway) checkPeakMemory() (peakBytes int) {
	g.t.Helper()
	if peakBytes = peakRSS(g.t, g.pid); peakBytes > hostileMemory+memoryOverhead {
		g.t.Errorf("the gateway used %d MiB, want at most %d", peakBytes/mib, (hostileMemory+memoryOverhead)/mib)
	}
	return peakBytes
}

// wantLines requires at least one log line and at most one per client.
func wantLines(t *testing.T, lines []string, clients int) {
	t.Helper()
	if len(lines) == 0 || len(lines) > clients {
		t.Errorf("%d log lines about %d clients:\n%s",
			len(lines), clients, strings.Join(lines[:min(5, len(lines))], "\n"))
	}
}

// connectionNumber extracts the connection ID from a log line.
var connectionNumber = regexp.MustCompile(` conn=([0-9]+) `)

// attackLines returns the log lines about failed clients that have a connection ID in (before,
// last] or no connection ID.
func attackLines(log string, before, last int) []string {
	var out []string
	for line := range strings.Lines(log) {
		if m := connectionNumber.FindStringSubmatch(line); m != nil {
			if n, err := strconv.Atoi(m[1]); err == nil && (n <= before || n > last) {
				continue
			}
		}
		if strings.Contains(line, "login failed") || strings.Contains(line, "client connection ended") ||
			strings.Contains(line, "session panicked") {
			out = append(out, strings.TrimSpace(line))
		}
	}
	return out
}

// forEachClient runs f concurrently for n clients. It returns n and the first few errors.
func forEachClient(n int, f func(i int) error) (int, error) {
	errs := make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { errs[i] = f(i) })
	}
	wg.Wait()
	var firstErrs []error
	for i, err := range errs {
		if err != nil && len(firstErrs) < maxReportedErrors {
			firstErrs = append(firstErrs, fmt.Errorf("client %d: %w", i, err))
		}
	}
	return n, errors.Join(firstErrs...)
}

// wantError reads until the connection closes and requires an ERR packet with one of the codes.
func wantError(c *rawClient, codes ...uint16) error {
	se, err := c.readUntilClosed()
	if err != nil {
		return err
	}
	if se == nil {
		return fmt.Errorf("closed without an error, want one of %v", codes)
	}
	for _, code := range codes {
		if se.code == code && se.text != "" {
			return nil
		}
	}
	return fmt.Errorf("%w, want one of %v", se, codes)
}

// handshakeAttack is a set of clients that answer the server greeting with garbage, a partial
// packet or nothing. The gateway's handshake timeout is ten seconds, so the other attacks run in
// the meantime.
type handshakeAttack struct {
	logOffset   int64         // log size before the clients connected
	first, last int           // connection IDs are in (first, last]
	done        chan struct{} // closed once all clients were disconnected or timed out
	err         error         // client errors; valid once done is closed
}

// numHandshakeAttackers counts numAttackers clients that send too little and half as many that send
// garbage.
const numHandshakeAttackers = numAttackers + numAttackers/2

// startHandshakeAttack returns once all clients are connected. The attack finishes before the
// test's other cleanups run.
func (g *gateway) startHandshakeAttack() *handshakeAttack {
	g.t.Helper()
	s := &handshakeAttack{logOffset: logSize(g.t, g.process()), first: g.newConnectionID(), done: make(chan struct{})}
	var connected sync.WaitGroup
	connected.Add(numHandshakeAttackers)
	go func() {
		defer close(s.done)
		_, s.err = forEachClient(numHandshakeAttackers, func(i int) error {
			c, err := dialRaw(g.Gateway)
			connected.Done()
			if err != nil {
				return err
			}
			defer c.Close()
			// The gateway may correctly close the connection before it has read everything.
			_, _ = c.Write(badHandshake(g.t, i))
			_, err = c.readUntilClosed()
			return err
		})
	}()
	g.t.Cleanup(func() { <-s.done })
	connected.Wait()
	s.last = g.newConnectionID()
	g.checkPeakMemory()
	return s
}

// badHandshake returns the bytes that client i sends instead of a handshake response.
func badHandshake(t testing.TB, i int) []byte {
	texts := []string{
		"GET / HTTP/1.1\r\nHost: x\r\n\r\n", "SSH-2.0-OpenSSH_9.2\r\n", "\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
		"\x00", "\xff\xff\xff\xff",
	}
	if i < numAttackers {
		return header(200, 1)[:i%5]
	}
	if i < numAttackers+2*len(texts) {
		return []byte(texts[i%len(texts)])
	}
	b := make([]byte, 4096)
	r := testenv.Rand(t, "handshake", i)
	for k := range b {
		b[k] = byte(r.Uint32())
	}
	return b
}

// check waits until the gateway has disconnected all clients and then checks its log.
func (s *handshakeAttack) check(g *gateway) {
	<-s.done
	if s.err != nil {
		g.t.Error(s.err)
	}
	lines := attackLines(logSince(g.t, g.process(), s.logOffset), s.first, s.last)
	g.t.Logf("%d clients, %d log lines", numHandshakeAttackers, len(lines))
	wantLines(g.t, lines, numHandshakeAttackers)
}

func commandBeforeLogin(g *gateway) (int, error) {
	return forEachClient(5, func(i int) error {
		c, err := dialRaw(g.Gateway)
		if err != nil {
			return err
		}
		defer c.Close()
		if err := c.send(byte(i%2), []byte("\x03SELECT v FROM entry WHERE id = 1")); err != nil {
			return err
		}
		return wantError(c, 1043, 1045, 1156, 1251, 3159)
	})
}

// partialTLS expects the handshake timeout to close the connection.
func partialTLS(g *gateway) (int, error) {
	return forEachClient(5, func(int) error {
		c, err := dialRaw(g.Gateway)
		if err != nil {
			return err
		}
		defer c.Close()
		b := binary.LittleEndian.AppendUint32(nil, 1<<9|1<<11|1<<15) // 1<<11 asks for TLS
		b = append(binary.LittleEndian.AppendUint32(b, 1<<24), 45)
		if err := c.send(1, append(b, make([]byte, 23)...)); err != nil {
			return err
		}
		_, _ = c.Write([]byte("\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03")) // the gateway may have closed already
		_, err = c.readUntilClosed()
		return err
	})
}

// falseLengths sends packets whose inner length fields claim one gigabyte.
func falseLengths(g *gateway) (int, error) {
	gig := []byte{0xfe, 0, 0, 0, 0x40, 0, 0, 0, 0}
	n, err := forEachClient(5, func(int) error {
		c, err := dialRaw(g.Gateway)
		if err != nil {
			return err
		}
		defer c.Close()
		b := binary.LittleEndian.AppendUint32(nil, 1<<9|1<<15|1<<19|1<<20|1<<21) // with attributes, lengths encoded
		b = append(binary.LittleEndian.AppendUint32(b, 1<<24), 45)
		b = append(append(b, make([]byte, 23)...), "root\x00"...)
		if err := c.send(1, append(b, gig...)); err != nil {
			return err
		}
		return wantError(c, 1043, 1045, 1835)
	})
	if err != nil {
		return n, err
	}
	m, err := forEachClient(5, func(int) error {
		c, err := loginRaw(g.Gateway)
		if err != nil {
			return err
		}
		defer c.Close()
		if err := c.command(comPrepare, "SELECT v FROM entry WHERE id = ?"); err != nil {
			return err
		}
		p, err := c.readPacket()
		if err != nil {
			return err
		}
		exec := append([]byte{comExecute}, p[1:5]...)
		exec = append(exec, 0, 1, 0, 0, 0, 0, 1, 0xfd, 0) // no cursor, one iteration, no null, types follow: string
		if err := c.send(0, append(exec, gig...)); err != nil {
			return err
		}
		for { // skip the rest of the PREPARE response
			_, err := c.readPacket()
			if _, ok := errors.AsType[*serverError](err); ok {
				return nil
			}
			if err != nil {
				return fmt.Errorf("no error for a parameter with a false length: %w", err)
			}
		}
	})
	return n + m, err
}

func wrongSequenceID(g *gateway) (int, error) {
	return forEachClient(10, func(i int) error {
		c, err := loginRaw(g.Gateway)
		if err != nil {
			return err
		}
		defer c.Close()
		if err := c.send(byte(i+1), []byte("\x03SELECT v FROM entry WHERE id = 1")); err != nil {
			return err
		}
		return wantError(c, 1156)
	})
}

// partialPackets logs in clients that announce a 16 MB packet and send only a few bytes. They may
// stay connected because they use almost no memory.
func partialPackets(g *gateway) (int, error) {
	return forEachClient(numAttackers, func(int) error {
		c, err := loginRaw(g.Gateway)
		if err != nil {
			return err
		}
		defer c.Close()
		if _, err := c.Write(append(header(1<<24-1, 0), "\x03SELECT 'half a pack"...)); err != nil {
			return err
		}
		// Memory use is meaningful only after the gateway has read the bytes. A completed query by
		// a second client on the same machine is a good enough sign of that.
		other, err := loginRaw(g.Gateway)
		if err != nil {
			return err
		}
		defer other.Close()
		return other.query("SELECT v FROM entry WHERE id = 1")
	})
}

// oversizedCommand sends a single command as a long series of 16 MB packets.
func oversizedCommand(g *gateway) (int, error) {
	return forEachClient(2, func(int) error {
		c, err := loginRaw(g.Gateway)
		if err != nil {
			return err
		}
		defer c.Close()
		piece := make([]byte, 1<<24-1)
		piece[0] = comQuery
		sent := 0
		for seq := range 64 {
			n, err := c.Write(append(header(len(piece), byte(seq)), piece...))
			sent += n
			if err != nil {
				break
			}
		}
		if sent > 2*maxPacket {
			return fmt.Errorf("the gateway accepted %d MiB of one command", sent/mib)
		}
		// Closing a socket with unread data may discard an ERR packet that was already sent.
		se, err := c.readUntilClosed()
		if err == nil && se != nil && se.code != 1153 {
			err = se
		}
		return err
	})
}

func longData(g *gateway) (int, error) {
	return forEachClient(1, func(int) error {
		c, err := loginRaw(g.Gateway)
		if err != nil {
			return err
		}
		defer c.Close()
		if err := c.command(comPrepare, "UPDATE entry SET pad = ? WHERE id = 1"); err != nil {
			return err
		}
		p, err := c.readPacket()
		if err != nil {
			return err
		}
		id := p[1:5]
		data := append(append([]byte{0x18}, id...), 0, 0)
		data = append(data, bytes.Repeat([]byte("x"), 4*mib)...)
		for range 4 * maxPacket / (4 * mib) {
			if err := c.send(0, data); err != nil {
				return nil // the gateway may close the connection
			}
		}
		exec := append([]byte{comExecute}, id...)
		if err := c.send(0, append(exec, 0, 1, 0, 0, 0, 0, 1, 0xfd, 0)); err != nil {
			return nil
		}
		for {
			_, err := c.readPacket()
			if _, ok := errors.AsType[*serverError](err); ok {
				return nil
			}
			if err != nil {
				return fmt.Errorf("no error for a parameter of %d MiB: %w", 4*maxPacket/mib, err)
			}
		}
	})
}

// largeStatements sends statements near the size limit. Each must get a response from the server or
// the gateway.
func largeStatements(g *gateway) (int, error) {
	const size = 60 * mib
	for _, sql := range []string{
		"SELECT '" + strings.Repeat("x", size) + "'",
		"SELECT v FROM entry /* " + strings.Repeat("x", size) + " */ WHERE id = 1",
		"INSERT INTO entry (id, worker, v, pad) VALUES (1, 1, 1, '" + strings.Repeat("x", size) + "')",
		"INSERT INTO entry (id, worker, v, pad) VALUES (1, 1, 1, '')" + strings.Repeat(", (1, 1, 1, '')", 200_000),
	} {
		c, err := loginRaw(g.Gateway)
		if err != nil {
			return 0, err
		}
		if err = c.SetDeadline(time.Now().Add(2 * time.Minute)); err == nil {
			err = c.query(sql)
		}
		c.Close()
		var se *serverError
		if err != nil && !errors.As(err, &se) {
			return 0, fmt.Errorf("%.40s... of %d MiB: %w", sql, len(sql)/mib, err)
		}
		g.t.Logf("%.40s... of %d MiB: %.100v", sql, len(sql)/mib, err)
	}
	return 4, nil
}

// concurrentLargeStatements sends more large statements at once than fit in the gateway's memory.
// Each must get the server's response, or an error if no memory became available in time.
func concurrentLargeStatements(g *gateway) (int, error) {
	const size, clients = 20 * mib, 40
	sql := "SELECT v FROM entry /* " + strings.Repeat("x", size) + " */ WHERE id = 1"
	var refused atomic.Int32
	n, err := forEachClient(clients, func(int) error {
		c, err := loginRaw(g.Gateway)
		if err != nil {
			return err
		}
		defer c.Close()
		if err := c.SetDeadline(time.Now().Add(time.Minute)); err != nil {
			return err
		}
		err = c.query(sql)
		var se *serverError
		if !errors.As(err, &se) {
			return err
		}
		if se.code == errnoOutOfMemory {
			refused.Add(1)
			return c.query("SELECT v FROM entry WHERE id = 1") // the session is still usable
		}
		if se.code == errnoTooLargeForServer {
			return nil
		}
		return err
	})
	g.t.Logf("%d of %d were refused", refused.Load(), clients)
	return n, err
}

const (
	errnoOutOfMemory = 1041
	// errnoTooLargeForServer is the server's error for a statement that exceeds its
	// max_allowed_packet.
	errnoTooLargeForServer = 1153
)

// partialLargeStatements exhausts the gateway's budget for large statements with incomplete
// commands. The gateway must disconnect those clients when another one needs memory.
func partialLargeStatements(g *gateway) (int, error) {
	const clients = 30
	conns := make([]*rawClient, clients)
	n, err := forEachClient(clients, func(i int) (err error) {
		if conns[i], err = loginRaw(g.Gateway); err != nil {
			return err
		}
		_, err = conns[i].Write(append(header(15*mib, 0), make([]byte, 300<<10)...))
		return err
	})
	defer func() {
		for _, c := range conns {
			if c != nil {
				c.Close()
			}
		}
	}()
	if err != nil {
		return n, err
	}
	g.WaitFor("the memory to be reserved", func() error {
		used, err := g.metric("pelorus_gateway_memory_bytes", `state="used"`)
		if err == nil && used < hostileMemory/4 {
			err = fmt.Errorf("%d MiB are in use", used/mib)
		}
		return err
	})
	c, err := loginRaw(g.Gateway)
	if err != nil {
		return n, err
	}
	defer c.Close()
	if err := c.query("SELECT v FROM entry /* " + strings.Repeat("x", 14*mib) + " */ WHERE id = 1"); err != nil {
		return n, fmt.Errorf("send a complete large statement: %w", err)
	}
	return n, nil
}

// unreadResults requests large results and never reads them. It covers the fast path, a scatter and
// a merge sort.
func unreadResults(g *gateway) (int, error) {
	queries := []string{
		"SELECT REPEAT('x', 1000000) FROM entry WHERE id = 1 UNION ALL SELECT REPEAT('x', 12000000)",
		"SELECT id, REPEAT('x', 100000) FROM entry",
		"SELECT id, REPEAT('x', 100000) FROM entry ORDER BY id",
	}
	return forEachClient(21, func(i int) error {
		c, err := loginRaw(g.Gateway)
		if err != nil {
			return err
		}
		defer c.Close()
		if err := c.Conn.(*net.TCPConn).SetReadBuffer(4096); err != nil {
			return err
		}
		if err := c.command(comQuery, queries[i%len(queries)]); err != nil {
			return err
		}
		// Writes fail once the gateway closes the connection. Until then, the pings queue up
		// unread.
		for err == nil && retry.Sleep(g.t.Context(), 100*time.Millisecond) == nil {
			err = c.command(comPing, "")
		}
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return errors.New("the gateway waits for a client that does not read")
		}
		return nil
	})
}

// maxQuadraticRepeats limits constructs that take quadratic time in the MySQL server itself.
const maxQuadraticRepeats = 5000

// deepNesting sends statements that would overflow the stack of a recursive parser or tree walk.
func deepNesting(g *gateway) (int, error) {
	wrap := func(before, inner, after string, n int) string {
		return strings.Repeat(before, n) + inner + strings.Repeat(after, n)
	}
	depths := []int{1000, 300_000}
	if long() {
		depths = append(depths, 2_000_000)
	}
	for _, depth := range depths {
		for _, sql := range []string{
			"SELECT " + wrap("(", "1", ")", depth),
			"SELECT " + strings.Repeat("NOT ", depth) + "1",
			"SELECT " + strings.Repeat("- ", depth) + "1",
			"SELECT " + strings.Repeat("!", depth) + "1",
			"SELECT " + wrap("ABS(", "1", ")", depth),
			"SELECT " + wrap("CASE WHEN 1 THEN ", "1", " END", depth),
			"SELECT " + wrap("(SELECT ", "1", ")", depth),
			"SELECT 1 FROM " + wrap("(SELECT 1 FROM ", "entry", ") t", depth),
			"SELECT 1 FROM " + wrap("(", "entry", ")", depth),
			"SELECT v FROM entry WHERE " + strings.Repeat("id = 1 OR ", depth) + "id = 2",
			"SELECT v FROM entry WHERE " + wrap("id = 1 AND (", "id = 2", ")", depth),
			"SELECT v FROM entry WHERE id IN " + wrap("(", "1", ")", depth),
			"SELECT v FROM entry WHERE id = 1" + strings.Repeat(" UNION SELECT 1", min(depth, maxQuadraticRepeats)),
			strings.Repeat("(", depth),
			strings.Repeat("/*!", depth),
			strings.Repeat("EXPLAIN ", depth) + "SELECT 1",
			"WITH " + wrap("a AS (WITH ", "b AS (SELECT 1)", ") ", depth) + "SELECT 1",
			"CREATE TABLE x (a INT DEFAULT " + wrap("(", "1", ")", depth) + ")",
			"SELECT 1 FROM entry a" + strings.Repeat(" JOIN entry a", depth),
			"SELECT 'a'" + strings.Repeat(" 'a'", min(depth, maxQuadraticRepeats)),
			"SELECT v FROM entry WHERE id = 1" + strings.Repeat(";", depth),
		} {
			if len(sql) > maxPacket-mib {
				continue
			}
			c, err := loginRaw(g.Gateway)
			if err != nil {
				return 0, fmt.Errorf("before %.30s... nested %d deep: %w", sql, depth, err)
			}
			if err := c.SetDeadline(time.Now().Add(time.Minute)); err != nil {
				return 0, err
			}
			began := time.Now()
			err = c.query(sql)
			c.Close()
			var se *serverError
			if err != nil && !errors.As(err, &se) {
				return 0, fmt.Errorf("%.30s... nested %d deep: %w", sql, depth, err)
			}
			if took := time.Since(began); took > 15*time.Second {
				g.t.Logf("%.30s... nested %d deep took %.1f s: %.80v", sql, depth, took.Seconds(), err)
			}
		}
	}
	return 60, nil
}

// leakPreparedStatements prepares statements without ever closing them.
func leakPreparedStatements(g *gateway) (int, error) {
	const few, limit, batch = 3000, 16_382, 100
	c, err := loginRaw(g.Gateway)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	if err := c.SetDeadline(time.Now().Add(2 * time.Minute)); err != nil {
		return 0, err
	}
	for n := 0; n <= limit+batch; n++ {
		if n == few && !long() {
			return 1, c.query("SELECT v FROM entry WHERE id = 1")
		}
		if err := c.command(comPrepare, fmt.Sprintf("SELECT v FROM entry WHERE id = ? AND v > %d", n)); err != nil {
			return 1, err
		}
		p, err := c.readPacket()
		var se *serverError
		switch {
		case errors.As(err, &se) && se.code == 1461:
			g.t.Logf("refused after %d statements: %v", n, se)
			return 1, c.query("SELECT v FROM entry WHERE id = 1")
		case err != nil:
			return 1, fmt.Errorf("statement %d: %w", n, err)
		}
		columns, params := binary.LittleEndian.Uint16(p[5:]), binary.LittleEndian.Uint16(p[7:])
		for _, defs := range []uint16{params, columns} {
			for range defs + min(defs, 1) { // and an EOF
				if _, err := c.readPacket(); err != nil {
					return 1, fmt.Errorf("statement %d: %w", n, err)
				}
			}
		}
	}
	return 1, errors.New("the number of prepared statements is not limited")
}

// endlessLine answers a request for a local file with a line that does not end.
func endlessLine(g *gateway) (int, error) {
	c, err := loginRaw(g.Gateway)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	if err := c.command(comQuery, "LOAD DATA LOCAL INFILE 'x' INTO TABLE entry (id, worker, v, pad)"); err != nil {
		return 1, err
	}
	p, err := c.readPacket()
	var se *serverError
	if errors.As(err, &se) {
		g.t.Logf("the gateway did not request the file: %v", se)
		return 1, nil
	}
	if err != nil || p[0] != 0xfb {
		return 1, fmt.Errorf("unexpected response %x, %v", p, err)
	}
	piece := bytes.Repeat([]byte("x"), 4*mib)
	for i := range 4 * maxPacket / len(piece) {
		if err := c.send(byte(2+i), piece); err != nil {
			return 1, nil
		}
	}
	if _, err := c.Write(header(0, byte(2+4*maxPacket/len(piece)))); err != nil {
		return 1, nil
	}
	if _, err = c.readPacket(); err == nil {
		return 1, errors.New("a line of 256 MiB was loaded")
	}
	if errors.As(err, &se) || errors.Is(err, io.EOF) {
		return 1, nil
	}
	return 1, err
}

// connectionFlood exceeds the gateway's connection limit. Excess clients must get MySQL error 1040,
// and new clients must be accepted after the flood ends.
func connectionFlood(g *gateway) (int, error) {
	var mu sync.Mutex
	var accepted []*rawClient
	refused, unexpected := 0, error(nil)
	n, err := forEachClient(hostileConnections+numAttackers, func(int) error {
		c, err := loginRaw(g.Gateway)
		mu.Lock()
		defer mu.Unlock()
		var se *serverError
		switch {
		case err == nil:
			accepted = append(accepted, c)
		case errors.As(err, &se) && se.code == 1040:
			refused++
		default:
			unexpected = err
		}
		return nil
	})
	for _, c := range accepted {
		c.Close()
	}
	g.t.Logf("%d accepted, %d refused", len(accepted), refused)
	if err == nil {
		err = unexpected
	}
	if refused < numAttackers || len(accepted) < hostileConnections/2 {
		err = errors.Join(err, fmt.Errorf("%d refused and %d accepted with a limit of %d",
			refused, len(accepted), hostileConnections))
	}
	g.WaitFor("new clients to be accepted", func() error {
		c, err := loginRaw(g.Gateway)
		if err == nil {
			c.Close()
		}
		return err
	})
	return n, err
}
