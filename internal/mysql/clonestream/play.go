package clonestream

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// maxConnections limits those that Play serves at once. A recipient opens two.
const maxConnections = 16

// Exec runs statements on a server of this host, with the privileges to clone and to set global
// variables. It must return when ctx is done.
type Exec func(ctx context.Context, statements ...string) error

// Play makes a server with the clone plugin build the data directory dir from a recording. It reads
// nothing beyond the recording's end. The server must be of the donor's release series, and should
// be disposable: its settings change, and after an error it keeps trying to connect. version is its
// @@version.
func Play(ctx context.Context, from io.Reader, exec Exec, version, dir string) error {
	// The plugin connects only over TCP, so a password keeps the host's other users from the data.
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return fmt.Errorf("listen for the recipient of the clone: %w", err)
	}
	password := rand.Text()
	p := &player{from: from, version: version, account: wire.NewAccount(password)}
	ctx, cancel := context.WithCancelCause(ctx)
	var serving sync.WaitGroup
	defer serving.Wait()
	defer listener.Close()
	defer cancel(nil)
	serving.Go(func() { p.accept(ctx, listener, cancel) })

	err = exec(ctx,
		"SET GLOBAL clone_max_concurrency = 1, GLOBAL clone_enable_compression = OFF, "+
			"GLOBAL clone_max_data_bandwidth = 0, GLOBAL clone_max_network_bandwidth = 0, "+
			"GLOBAL clone_valid_donor_list = "+value.String(listener.Addr().String()),
		fmt.Sprintf("CLONE INSTANCE FROM 'backup'@'127.0.0.1':%d IDENTIFIED BY %s DATA DIRECTORY = %s REQUIRE NO SSL",
			listener.Addr().(*net.TCPAddr).Port, value.String(password), value.String(dir)))
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// player takes the place of the donor.
type player struct {
	account wire.Account
	version string
	// mu guards the recording and the memory of its current response.
	mu       sync.Mutex
	from     io.Reader
	response []byte
}

// Account implements wire.Accounts.
func (p *player) Account(string) (wire.Account, bool) { return p.account, true }

// accept serves connections until the listener is closed and ctx is done.
func (p *player) accept(ctx context.Context, listener net.Listener, fail func(error)) {
	var sessions errgroup.Group
	sessions.SetLimit(maxConnections)
	for {
		nc, err := listener.Accept()
		if err != nil {
			fail(fmt.Errorf("accept the recipient of the clone: %w", err))
			_ = sessions.Wait() // they report through fail
			return
		}
		sessions.Go(func() error {
			defer nc.Close()
			defer context.AfterFunc(ctx, func() { nc.Close() })()
			if err := p.serve(nc); err != nil {
				fail(err)
			}
			return nil
		})
	}
}

// serve answers one connection. A lost connection is not an error here: either the client is a
// stranger, or the recipient's statement reports the cause.
func (p *player) serve(nc net.Conn) error {
	const utf8mb4 = 45
	login, c, err := wire.ServerHandshake(wire.NewConn(nc, maxResponseBytes), 1, &wire.ServerConfig{
		Version: "8.0.0-backup", Charset: utf8mb4, Auth: p,
		Caps: wire.ClientMySQL | wire.ClientProtocol41 | wire.ClientSecureConnection | wire.ClientPluginAuth,
	})
	if err != nil {
		return nil
	}
	for inPlugin := false; c.Flush() == nil; {
		request, _, err := c.ReadCommand()
		if err != nil || len(request) == 0 {
			break
		}
		switch command := request[0]; {
		case inPlugin:
			if err := p.answer(c, command); err != nil {
				return err
			}
			inPlugin = command != commandExit
		case command == wire.ComQuit:
			return nil
		default: // the recipient also resets its session, and after an error kills its other one
			inPlugin = command == comClone
			if c.WritePacket(wire.AppendOK(nil, wire.OK{}, login.Caps, false)) != nil {
				return nil
			}
		}
	}
	return nil
}

// answer responds to a command of the plugin.
func (p *player) answer(c *wire.Conn, command byte) error {
	send := func(response []byte) bool {
		c.SetSeq(0)
		return c.WritePacket(response) == nil
	}
	// MySQL 9.7 crashes unless the donor names a version. It gets its own, because early releases
	// of 8.0 would refuse another patch release, whose files they can open.
	if command == commandInit {
		setting := []byte{responseSetting}
		for _, text := range []string{"version", p.version} {
			setting = append(binary.LittleEndian.AppendUint32(setting, uint32(len(text))), text...)
		}
		send(setting)
	}
	switch command {
	case commandAck, commandExit:
	case commandInit, commandExecute:
		if err := p.play(command, send); err != nil {
			return err
		}
	default:
		return fmt.Errorf("the recipient of the clone has lost its connection, and sent command %d", command)
	}
	send([]byte{responseComplete})
	return nil
}

// play sends the recorded responses to a command, without the one that completes it.
func (p *player) play(command byte, send func([]byte) bool) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	for {
		err := p.next()
		if err == nil && command == commandInit {
			_, err = locatorOf(p.response)
		} else if err == nil {
			_, err = inspect(p.response)
		}
		if err != nil || p.response[0] == responseComplete {
			return err
		}
		if !send(p.response) || command == commandInit {
			return nil
		}
	}
}

// next reads one response of the recording.
func (p *player) next() error {
	var size uint32
	err := binary.Read(p.from, binary.BigEndian, &size)
	if size > maxResponseBytes {
		return fmt.Errorf("%w: a response has %d bytes", ErrMalformed, size)
	}
	if err == nil {
		p.response = slices.Grow(p.response[:0], int(size))[:size]
		_, err = io.ReadFull(p.from, p.response)
	}
	if err != nil {
		return fmt.Errorf("%w: it is incomplete: %w", ErrMalformed, err)
	}
	return nil
}
