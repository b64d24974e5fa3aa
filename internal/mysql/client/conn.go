package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// Conn is a connection to one server. It is not safe for concurrent use, except where a method
// documents otherwise.
type Conn struct {
	w        *wire.Conn
	cfg      Config
	greeting wire.Greeting
	caps     wire.Capability
	status   uint16
	tls      bool
	unix     bool // over a Unix socket
	broken   bool
	busy     bool // a Rows or Pending is open

	prepended   []prepended // see Prepend
	interceptor Interceptor // may be nil
}

// ErrBusy indicates that the previous query's Rows has been neither fully read nor closed.
var ErrBusy = errors.New("the result of the previous query is still open; close it first")

// Wire returns the underlying packet connection for forwarding. The caller must not leave a command
// in progress on it.
func (c *Conn) Wire() *wire.Conn { return c.w }

// Caps returns the negotiated capabilities.
func (c *Conn) Caps() wire.Capability { return c.caps }

// ServerVersion returns the unmodified version string from the server's greeting.
func (c *Conn) ServerVersion() string { return c.greeting.Version }

// Has reports whether the server is known to have a capability. It parses the version each time.
func (c *Conn) Has(capability flavor.Capability) bool {
	fl, _, err := flavor.Detect(c.ServerVersion())
	return err == nil && fl.Has(capability)
}

// IsMariaDB reports whether the server is MariaDB.
func (c *Conn) IsMariaDB() bool { return isMariaDB(&c.greeting) }

// ConnectionID returns the server's ID for this connection, as used by KILL.
func (c *Conn) ConnectionID() uint32 { return c.greeting.ConnID }

// Password returns the password with which the session's user has logged in.
func (c *Conn) Password() string { return c.cfg.Password }

// Status returns the status flags of the last OK or EOF.
func (c *Conn) Status() uint16 { return c.status }

// Broken reports whether the connection has failed and can only be closed.
func (c *Conn) Broken() bool { return c.broken }

// Close sends COM_QUIT and closes the connection.
func (c *Conn) Close() error {
	// COM_QUIT keeps the server from counting an aborted client. In the middle of a response, the
	// server would not read it.
	if !c.broken && !c.busy {
		c.w.SetSeq(0)
		// Ignore errors, because the socket is about to be closed.
		_ = c.send([]byte{wire.ComQuit})
	}
	c.broken = true
	return c.w.Close()
}

// Kill closes the socket immediately. It may be called while another goroutine is blocked on the
// connection.
func (c *Conn) Kill() error { return c.w.Close() }

// CloseWrite prevents further commands from being sent. The response to a command already sent can
// still be read. It may be called while another goroutine is blocked on the connection.
func (c *Conn) CloseWrite() error { return c.w.CloseWrite() }

// call is one command and its response. It watches the context until end is called.
type call struct {
	c    *Conn
	ctx  context.Context
	stop func() bool
	// ahead has the prepended statements whose responses are unread.
	ahead []prepended
}

// begin starts an exchange by sending a command.
func (c *Conn) begin(ctx context.Context, command byte, body ...[]byte) (*call, error) {
	if c.broken {
		return nil, errors.New("the mysql connection is broken or closed; open a new one")
	}
	if c.busy {
		return nil, ErrBusy
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	k := &call{c: c, ctx: ctx}
	// The protocol cannot abandon a command, so cancellation closes the connection. That also ends
	// any blocked read or write.
	if ctx.Done() != nil {
		w := c.w
		k.stop = context.AfterFunc(ctx, func() { w.Close() })
	}
	err := k.writePrepended()
	if err == nil {
		err = c.w.WriteCommand(command, body...)
	}
	if err != nil {
		return nil, k.fail(fmt.Errorf("send command: %w", err))
	}
	return k, nil
}

// end stops watching the context. It returns the context's error if cancellation has closed the
// connection.
func (k *call) end() error {
	k.c.w.Release()
	if k.stop != nil && !k.stop() {
		k.c.broken = true
		return context.Cause(k.ctx)
	}
	return nil
}

// fail ends the exchange with an error that leaves the connection unusable.
func (k *call) fail(err error) error {
	k.c.broken = true
	k.c.w.Close()
	// If cancellation closed the connection, err is only its symptom.
	if cause := k.end(); cause != nil {
		return fmt.Errorf("%w (%w)", cause, err)
	}
	return err
}

// read reads a packet. An ERR packet is returned as a *wire.MySQLError and ends the response.
func (k *call) read() ([]byte, error) {
	if len(k.ahead) > 0 {
		if err := k.readPrepended(); err != nil {
			return nil, err
		}
	}
	for {
		p, err := k.c.w.ReadPacket()
		if err == nil && len(p) == 0 {
			err = wire.ErrMalformed
		}
		if errors.Is(err, wire.ErrSequence) {
			// MySQL announces that it closes an idle session with error 4031. That packet answers
			// no command, so it has the wrong sequence number when the next command reads it.
			return nil, fmt.Errorf("read response: the server has probably closed the session "+
				"because it was idle for longer than its wait_timeout: %w", err)
		}
		if err != nil {
			return nil, fmt.Errorf("read response: %w", err)
		}
		if wire.IsProgress(p) {
			continue
		}
		if !wire.IsErr(p) {
			return p, nil
		}
		e, err := wire.ParseErr(p)
		if err != nil {
			return nil, err
		}
		if strings.HasSuffix(k.c.greeting.Version, GatewaySuffix) {
			return nil, gatewayError{e}
		}
		return nil, e
	}
}

// GatewaySuffix ends the server version that a gateway announces by default.
const GatewaySuffix = "-pelorus"

// gatewayError is an error from a gateway, which has already removed the values that this user may
// not see. Its number says nothing about its message, because the gateway's own errors borrow the
// servers' numbers.
type gatewayError struct{ cause *wire.MySQLError }

func (e gatewayError) Error() string { return e.cause.Quote(rowdata.Show) }
func (e gatewayError) Unwrap() error { return e.cause }

// done ends the exchange with the result err. An error returned by the server leaves the connection
// usable.
func (k *call) done(err error) error {
	var e *wire.MySQLError
	// After any other error, it is unknown how much of the response is still unread.
	if err != nil && !errors.As(err, &e) {
		return k.fail(err)
	}
	if cause := k.end(); cause != nil && err == nil {
		return cause
	}
	return err
}

// simpleCommand sends a command whose response is a single OK, EOF or ERR packet.
func (c *Conn) simpleCommand(ctx context.Context, command byte, body ...[]byte) (wire.OK, error) {
	k, err := c.begin(ctx, command, body...)
	if err != nil {
		return wire.OK{}, err
	}
	ok, err := k.ok()
	return ok, k.done(err)
}

func (k *call) ok() (wire.OK, error) {
	p, err := k.read()
	if err != nil {
		return wire.OK{}, err
	}
	ok, err := wire.ParseOK(p, k.c.caps)
	if err != nil {
		return wire.OK{}, err
	}
	// State points into the read buffer, which is released when the exchange ends.
	ok.State = append([]byte(nil), ok.State...)
	k.c.status = ok.Status
	return ok, nil
}

// Ping checks that the server is responding.
func (c *Conn) Ping(ctx context.Context) error {
	_, err := c.simpleCommand(ctx, wire.ComPing)
	return err
}

// InitDBUTF8 is InitDB for a name in UTF-8 on a connection that may use another character set.
func (c *Conn) InitDBUTF8(ctx context.Context, db string) error {
	if !strings.ContainsFunc(db, func(r rune) bool { return r >= utf8.RuneSelf }) {
		return c.InitDB(ctx, db)
	}
	// A server reads the name in character_set_client.
	const saved = "@_pelorus_charset"
	if _, err := c.Exec(ctx, "SET "+saved+" = @@character_set_client, character_set_client = utf8mb4"); err != nil {
		return err
	}
	failure := c.InitDB(ctx, db)
	if _, err := c.Exec(ctx, "SET character_set_client = "+saved+", "+saved+" = NULL"); err != nil {
		_ = c.Kill() // it would misread the next statements
		return cmp.Or(failure, err)
	}
	return failure
}

// InitDB changes the default database.
func (c *Conn) InitDB(ctx context.Context, db string) error {
	_, err := c.simpleCommand(ctx, wire.ComInitDB, []byte(db))
	return err
}

// ResetConnection resets the session's transaction, variables, temporary tables and prepared
// statements. MySQL reverts to the server's default character set, and MariaDB to the one from the
// handshake.
func (c *Conn) ResetConnection(ctx context.Context) error {
	_, err := c.simpleCommand(ctx, wire.ComResetConnection)
	return err
}

// SetOption switches multi-statements on or off, see wire.OptionMultiStatementsOn.
func (c *Conn) SetOption(ctx context.Context, option uint16) error {
	_, err := c.simpleCommand(ctx, wire.ComSetOption, []byte{byte(option), byte(option >> 8)})
	return err
}

// ChangeUser authenticates as another user on the same connection and resets the session. After an
// error the connection is broken, because the server closes it.
func (c *Conn) ChangeUser(ctx context.Context, user, password, database string) error {
	a := auth{c: c, password: password, plugin: c.greeting.Plugin, nonce: c.greeting.Nonce}
	h := &wire.HandshakeResponse{
		Caps: c.caps, Charset: uint16(c.cfg.Charset), User: user, Database: database, Attrs: c.cfg.Attrs,
	}
	var err error
	// COM_CHANGE_USER gives the response a one-byte length. If the server wants another plugin, it
	// sends an auth switch request.
	if h.Auth, err = a.response(); err != nil || len(h.Auth) > 250 {
		a.plugin = wire.PluginNative
		h.Auth, _ = a.response()
	}
	h.Plugin = a.plugin
	command := wire.AppendChangeUser(nil, h)
	k, err := c.begin(ctx, command[0], command[1:])
	if err != nil {
		return err
	}
	if err := a.finish(); err != nil {
		return k.fail(fmt.Errorf("change user to %s: %w", user, err))
	}
	c.cfg.User, c.cfg.Password, c.cfg.Database = user, password, database
	return k.done(nil)
}

// Statistics returns the server's response to COM_STATISTICS.
func (c *Conn) Statistics(ctx context.Context) (string, error) {
	k, err := c.begin(ctx, wire.ComStatistics)
	if err != nil {
		return "", err
	}
	p, err := k.read()
	text := strings.TrimSpace(string(p))
	return text, k.done(err)
}

// FieldList returns the columns of a table whose names match a wildcard. Newer servers no longer
// support COM_FIELD_LIST.
func (c *Conn) FieldList(ctx context.Context, table, wildcard string) ([]wire.Column, error) {
	k, err := c.begin(ctx, wire.ComFieldList, []byte(table), []byte{0}, []byte(wildcard))
	if err != nil {
		return nil, err
	}
	var cols []wire.Column
	for {
		p, err := k.read()
		if err != nil {
			return nil, k.done(err)
		}
		if wire.IsEnd(p) {
			return cols, k.done(nil)
		}
		col, err := wire.ParseColumn(p, c.caps)
		if err != nil {
			return nil, k.done(err)
		}
		cols = append(cols, col)
	}
}

// sendFile responds to a LOCAL INFILE request.
func (k *call) sendFile(request []byte) error {
	name := string(request[1:])
	if k.c.cfg.LocalInfile == nil {
		return k.rejectFileRequest(fmt.Errorf("the server requested file %q, but no handler for LOAD DATA LOCAL is set",
			name))
	}
	f, err := k.c.cfg.LocalInfile(name)
	if err != nil {
		return k.rejectFileRequest(fmt.Errorf("open %q for LOAD DATA LOCAL: %w", name, err))
	}
	defer f.Close()
	if err := k.c.w.SendFile(f); err != nil {
		if errors.Is(err, wire.ErrSource) {
			// The server would load the partial file. Only breaking the connection makes it roll
			// back.
			return fmt.Errorf("read %q for LOAD DATA LOCAL: %w", name, err)
		}
		return err
	}
	return nil
}

// rejectFileRequest sends an empty file, consumes the server's response and returns err.
func (k *call) rejectFileRequest(err error) error {
	if e := k.c.w.SendFile(strings.NewReader("")); e != nil {
		return e
	}
	if _, e := k.read(); e != nil {
		if _, ok := errors.AsType[*wire.MySQLError](e); !ok {
			return e
		}
	}
	return &noFileError{err}
}

// noFileError is a client-side error that leaves the connection usable.
type noFileError struct{ err error }

func (e *noFileError) Error() string { return e.err.Error() }
func (e *noFileError) Unwrap() error { return e.err }
