package clonestream

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"math"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

const (
	// protocolVersion is that of MySQL 8.0.24 and later. An earlier donor answers with its own.
	protocolVersion = 0x0102
	// ddlSeconds limits the donor's wait for running DDL. With allowDDL, DDL may run during the
	// copy.
	ddlSeconds, allowDDL = 300, 1 << 31
	// stallSeconds is how long the donor waits while a Recorder blocks.
	stallSeconds = 600
)

// Dial opens a session with the privilege BACKUP_ADMIN on the donor.
type Dial func(context.Context) (*client.Conn, error)

// Recorder receives a recording.
type Recorder interface {
	io.Writer
	// StartFile is called before the contents of a file, with its size in bytes.
	StartFile(name string, size uint64)
}

// Record writes a copy of a server that is consistent as of a moment shortly before it returns. The
// server must have the clone plugin, and allows one clone at a time. After an error, the server
// refuses clones for clone_donor_timeout_after_network_failure.
//
// changedBytes is the size of the pages that followed the files, because they had changed
// meanwhile.
func Record(ctx context.Context, dial Dial, to Recorder) (changedBytes uint64, _ error) {
	err := withPlugin(ctx, dial, func(c *wire.Conn) error {
		var first []byte
		// The other responses list the donor's plugins and settings, which a copy does not depend
		// on.
		if err := call(c, commandInit, initRequest(), func(response []byte) error {
			if response[0] == responseLocator {
				first = bytes.Clone(response)
			}
			return nil
		}); err != nil {
			return err
		}
		locator, err := locatorOf(first)
		if err != nil {
			return err
		}
		r := &recording{to: to, dial: dial, locator: locator, files: map[uint32]descriptor{}}
		if err := r.write(first); err != nil {
			return err
		}
		add := func(response []byte) error { return r.add(ctx, response) }
		if err := call(c, commandExecute, nil, add); err != nil {
			return err
		}
		if r.stage != stageDone {
			return fmt.Errorf("%w: it ends in stage %d", ErrMalformed, r.stage)
		}
		changedBytes = r.changedBytes
		return r.write([]byte{responseComplete})
	})
	return changedBytes, err
}

// initRequest asks for a new copy, with a locator that has only a version.
func initRequest() []byte {
	request := binary.LittleEndian.AppendUint32(nil, protocolVersion)
	request = binary.LittleEndian.AppendUint32(request, ddlSeconds|allowDDL)
	request = binary.LittleEndian.AppendUint32(append(request, engineInnoDB), locatorBytes)
	for _, n := range []uint32{descriptorVersion, locatorBytes, kindLocator} {
		request = binary.BigEndian.AppendUint32(request, n)
	}
	return append(request, make([]byte, locatorBytes-stageAt)...)
}

// recording is the state of one call of Record.
type recording struct {
	to           Recorder
	dial         Dial
	locator      []byte
	stage        uint32
	files        map[uint32]descriptor
	changedBytes uint64
}

func (r *recording) write(response []byte) error {
	if _, err := r.to.Write(binary.BigEndian.AppendUint32(nil, uint32(len(response)))); err != nil {
		return err
	}
	_, err := r.to.Write(response)
	return err
}

func (r *recording) add(ctx context.Context, response []byte) error {
	// A response that Play would refuse must fail the backup, and not its restore.
	d, err := inspect(response)
	switch {
	case err != nil:
		return err
	case d.kind == kindFile && d.name != "":
		r.files[d.file] = d
	case d.kind == kindData && d.stage == stageFiles && d.starts:
		r.to.StartFile(r.files[d.file].name, r.files[d.file].size)
	case d.kind == kindStage && d.starts:
		r.stage = d.stage
		// The changed pages differ in each recording, so they are kept apart from the last file.
		if d.stage == stagePages {
			r.to.StartFile("#changes", math.MaxUint64)
		}
	case d.kind == kindStage:
		if err := r.acknowledge(ctx, response[descriptorAt:]); err != nil {
			return fmt.Errorf("acknowledge stage %d of the clone: %w", d.stage, err)
		}
	}
	if r.stage == stagePages {
		r.changedBytes += uint64(len(response))
	}
	return r.write(response)
}

// acknowledge lets the donor begin its next stage. That takes a second connection. It is opened
// only now, because a stage can outlast wait_timeout.
func (r *recording) acknowledge(ctx context.Context, stage []byte) error {
	const noError = 0
	request := append(binary.LittleEndian.AppendUint32(nil, noError), r.locator...)
	request = append(binary.LittleEndian.AppendUint32(request, stageBytes), stage...)
	request[len(request)-1] |= flagAck
	return withPlugin(ctx, r.dial, func(c *wire.Conn) error { return call(c, commandAck, request, ignore) })
}

func ignore([]byte) error { return nil }

// withPlugin calls use with a new connection to the donor's plugin, which is closed if ctx ends.
func withPlugin(ctx context.Context, dial Dial, use func(*wire.Conn) error) error {
	conn, err := dial(ctx)
	if err != nil {
		return err
	}
	// The plugin would take the COM_QUIT of Close for one of its own commands.
	hangUp := func() { _ = conn.Kill() }
	defer hangUp()
	defer context.AfterFunc(ctx, hangUp)()
	if _, err := conn.Exec(ctx, fmt.Sprint("SET SESSION net_write_timeout = ", stallSeconds)); err != nil {
		return err
	}
	c := conn.Wire()
	c.SetMaxPacket(maxResponseBytes)
	if err := c.WriteCommand(comClone); err != nil {
		return err
	}
	if _, err := receive(c); err != nil {
		return err
	}
	if err := use(c); err != nil {
		return err
	}
	if err := call(c, commandExit, nil, ignore); err != nil {
		return err
	}
	return c.WriteCommand(wire.ComQuit)
}

// call sends a command, and visits the responses before the one that completes it.
func call(c *wire.Conn, command byte, request []byte, visit func(response []byte) error) error {
	if err := c.WriteCommand(command, request); err != nil {
		return err
	}
	for {
		c.SetSeq(0)
		response, err := receive(c)
		if err != nil || response[0] == responseComplete {
			return err
		}
		if err := visit(response); err != nil {
			return err
		}
	}
}

// receive returns a response that is not empty, or the error that the donor has sent instead.
func receive(c *wire.Conn) ([]byte, error) {
	response, err := c.ReadPacket()
	switch {
	case err != nil:
		return nil, fmt.Errorf("read from the clone plugin: %w", err)
	case len(response) == 0:
		return nil, fmt.Errorf("%w: a response is empty", ErrMalformed)
	case response[0] == responseError && len(response) > 4: // a number in four bytes, and a text
		return nil, &wire.MySQLError{Errno: binary.LittleEndian.Uint16(response[1:]), Message: string(response[5:])}
	case wire.IsErr(response):
		refusal, err := wire.ParseErr(response)
		if err != nil {
			return nil, err
		}
		return nil, refusal
	}
	return response, nil
}
