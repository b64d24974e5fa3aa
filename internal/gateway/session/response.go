package session

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/gateway/prepared"
	"github.com/pelorusdb/pelorus/internal/gateway/show"
	"github.com/pelorusdb/pelorus/internal/gateway/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// responseWriter encodes the responses that the gateway generates itself: OK and ERR packets, local
// result sets, and rows merged from several shards. It supports the text and binary protocols.
// Forwarded responses bypass it. It is not safe for concurrent use.
type responseWriter struct {
	// Conn is the client connection and Caps its negotiated capabilities. COM_CHANGE_USER may
	// change both.
	Conn *wire.Conn
	Caps wire.Capability
	// Status returns the status flags for a response. more is true if another result follows in the
	// same command.
	Status func(more bool) uint16
	// OnDisconnect is called when a response cannot be written.
	OnDisconnect func()
	// AddWarnings, if it is set, gets the warning count of each result and returns the one to send.
	AddWarnings func(count uint16) uint16

	buf []byte
	// bulk is nil except while the executions of COM_STMT_BULK_EXECUTE run.
	bulk *bulkResponse
	// step is nil except while a statement of stored code runs.
	step *stepResponse

	returned, affected uint64 // rows of the running statement
}

// Packet writes one packet and flushes the connection.
func (c *responseWriter) Packet(payload []byte) error {
	if err := c.Conn.WritePacket(payload); err != nil {
		return err
	}
	return c.Conn.Flush()
}

// OK writes an OK packet, adding the session's status flags. It does not flush if more is set.
func (c *responseWriter) OK(ok wire.OK, more bool) error {
	ok.Status |= c.Status(more)
	if c.AddWarnings != nil {
		ok.Warnings = c.AddWarnings(ok.Warnings)
	}
	c.affected += ok.Affected
	if c.step != nil {
		c.step.ok = ok
		return nil
	}
	if c.bulk != nil {
		c.bulk.latest = ok
		return nil
	}
	c.buf = wire.AppendOK(c.buf[:0], ok, c.Caps, false)
	// The command's last response flushes, so that all of them can share a write.
	if more {
		return c.Conn.WritePacket(c.buf)
	}
	return c.Packet(c.buf)
}

// EOF sends an EOF packet, or the equivalent OK packet with CLIENT_DEPRECATE_EOF. It terminates
// rows and is also the response to COM_SET_OPTION.
func (c *responseWriter) EOF() error {
	c.encodeEOF(c.Status(false), 0)
	return c.Packet(c.buf)
}

// encodeEOF encodes the EOF or equivalent OK packet into c.buf.
func (c *responseWriter) encodeEOF(status, warnings uint16) {
	if c.Caps&wire.ClientDeprecateEOF != 0 {
		c.buf = wire.AppendOK(c.buf[:0], wire.OK{Status: status, Warnings: warnings}, c.Caps, true)
	} else {
		c.buf = wire.AppendEOF(c.buf[:0], warnings, status)
	}
}

// Err queues an ERR packet.
func (c *responseWriter) Err(my *wire.MySQLError) error {
	c.buf = wire.AppendErr(c.buf[:0], my)
	return c.Conn.WritePacket(c.buf)
}

// Prepared sends the response to COM_STMT_PREPARE.
func (c *responseWriter) Prepared(id uint32, params, cols []wire.Column) error {
	c.buf = wire.AppendPrepared(c.buf[:0], wire.Prepared{ID: id, Columns: len(cols), Params: len(params)}, c.Caps)
	if err := c.Conn.WritePacket(c.buf); err != nil {
		return err
	}
	for _, list := range [2][]wire.Column{params, cols} {
		if len(list) == 0 { // the protocol omits its EOF packet too
			continue
		}
		if err := c.columns(list, false); err != nil {
			return err
		}
	}
	return c.Conn.Flush()
}

// columns queues column definitions, followed by EOF if the client expects it.
func (c *responseWriter) columns(cols []wire.Column, more bool) error {
	if err := c.definitions(cols); err != nil {
		return err
	}
	if c.Caps&wire.ClientDeprecateEOF != 0 {
		return nil
	}
	c.buf = wire.AppendEOF(c.buf[:0], 0, c.Status(more))
	return c.Conn.WritePacket(c.buf)
}

// definitions queues column definitions.
func (c *responseWriter) definitions(cols []wire.Column) error {
	for i := range cols {
		c.buf = wire.AppendColumn(c.buf[:0], &cols[i], c.Caps)
		if err := c.Conn.WritePacket(c.buf); err != nil {
			return err
		}
	}
	return nil
}

// cursorOpened sends the response to a COM_STMT_EXECUTE that has opened a cursor.
func (c *responseWriter) cursorOpened(cols []wire.Column, warnings uint16) error {
	c.buf = wire.AppendLenencInt(c.buf[:0], uint64(len(cols)))
	if err := c.Conn.WritePacket(c.buf); err != nil {
		return err
	}
	if err := c.definitions(cols); err != nil {
		return err
	}
	// Servers send exactly one terminator here, with and without CLIENT_DEPRECATE_EOF.
	c.encodeEOF(c.Status(false)|wire.StatusCursorExists, warnings)
	return c.Packet(c.buf)
}

// Rows starts a response that may contain rows. binary selects the binary protocol of
// COM_STMT_EXECUTE. more is true if another statement's response follows.
func (c *responseWriter) Rows(binary, more bool) *rowWriter {
	return &rowWriter{c: c, binary: binary, more: more, step: c.step}
}

// rowWriter streams a result set to the client. It implements exec.Sink.
type rowWriter struct {
	c       *responseWriter
	binary  bool
	more    bool
	cols    []wire.Column
	started bool
	names   resultNames
	n       uint64
	// step, if it is set, receives the rows instead of the client.
	step *stepResponse
	// cursor, if it is set, receives the rows. The client then gets nothing before Finish, so that
	// an error in any row fails the execution, as on a server.
	cursor *prepared.Result
	// listsTables omits the rows whose value at tableColumn names an internal table.
	listsTables bool
	tableColumn int
	// definition is nil except for SHOW CREATE.
	definition show.DefinitionEdit
	// sizes is nil except for SHOW TABLE STATUS, which also sets listsTables.
	sizes map[string]plan.TableSize
	// status is nil except for SHOW STATUS. It replaces the values of some variables.
	status map[string]string
}

// Started reports whether any part of the result has been written.
func (r *rowWriter) Started() bool { return r.started }

// Binary reports whether the rows are sent in the binary protocol.
func (r *rowWriter) Binary() bool { return r.binary }

// Count returns how many rows were sent.
func (r *rowWriter) Count() uint64 { return r.n }

// Columns begins the result.
func (r *rowWriter) Columns(cols []wire.Column) error {
	// Every shard of a scatter query reports the same columns.
	if r.started {
		return nil
	}
	cols = r.names.columns(cols)
	r.started, r.cols = true, cols
	if r.step != nil {
		if r.step.Sink == nil {
			return nil
		}
		return r.step.Sink.Columns(cols)
	}
	if r.cursor != nil {
		r.cols = slices.Clone(cols) // Finish sends them after the executor has returned
		return nil
	}
	// The rows of all executions form one result set.
	if bulk := r.c.bulk; bulk != nil {
		if bulk.hasColumns {
			return nil
		}
		bulk.hasColumns = true
	}
	r.c.buf = wire.AppendLenencInt(r.c.buf[:0], uint64(len(cols)))
	if err := r.write(r.c.buf); err != nil {
		return err
	}
	if err := r.c.columns(cols, r.more); err != nil {
		r.c.OnDisconnect()
		return err
	}
	return nil
}

// Row sends one row; nil values are NULL.
func (r *rowWriter) Row(values [][]byte) error {
	if r.listsTables && show.IsInternalObject(string(values[r.tableColumn])) {
		return nil
	}
	r.n++
	if r.names.report {
		values = r.names.row(r.cols, values)
	}
	if r.definition != nil {
		values = r.definition.Row(r.cols, values)
	}
	if r.sizes != nil {
		values = show.StatusWithSizes(values, r.sizes)
	}
	if r.status != nil {
		if own, ok := r.status[string(values[0])]; ok {
			values = [][]byte{values[0], []byte(own)}
		}
	}
	if r.step != nil {
		if r.step.Sink == nil {
			return nil
		}
		return r.step.Sink.Row(values)
	}
	// Shards send text rows even for a prepared statement that runs as text.
	if r.binary {
		var err error
		if r.c.buf, err = wire.AppendBinaryRow(r.c.buf[:0], r.cols, values); err != nil {
			return err
		}
	} else {
		r.c.buf = wire.AppendTextRow(r.c.buf[:0], values)
	}
	if r.cursor != nil {
		return r.cursor.Add(r.c.buf)
	}
	return r.write(r.c.buf)
}

// RawRow sends one row that is encoded as text already.
func (r *rowWriter) RawRow(row []byte) error {
	// Most rows are passed on as they are. These need their values.
	isEdited := r.names.report || r.listsTables || r.definition != nil
	isEncodedAgain := r.binary || r.step != nil
	if isEncodedAgain || isEdited || r.status != nil {
		values, err := wire.ParseTextRow(row, make([][]byte, len(r.cols)))
		if err != nil {
			return err
		}
		return r.Row(values)
	}
	r.n++
	return r.write(row)
}

// NextResult ends a result that is not the statement's last.
func (r *rowWriter) NextResult(ok wire.OK) error {
	if r.step != nil {
		r.started, r.n = false, 0
		if results, isForClient := r.step.Sink.(stored.Results); isForClient && results.Started() {
			return results.NextResult(ok)
		}
		return nil
	}
	if r.started {
		r.started, r.n = false, 0
		return r.Finish(ok, true)
	}
	// The server's flags describe one shard. OK adds the session's.
	ok.Status = 0
	return r.c.OK(ok, true)
}

// write writes a packet. An error means that the client has disconnected or stopped reading.
func (r *rowWriter) write(packet []byte) error {
	err := r.c.Conn.WritePacket(packet)
	if err != nil {
		r.c.OnDisconnect()
	}
	return err
}

// Finish ends the result set with the warning count of ok. It does not flush if more is set.
func (r *rowWriter) Finish(ok wire.OK, more bool) error {
	c := r.c
	if c.AddWarnings != nil {
		ok.Warnings = c.AddWarnings(ok.Warnings)
	}
	c.returned += r.n
	if r.step != nil {
		r.step.ok = ok
		return nil
	}
	if r.cursor != nil {
		r.cursor.Finish()
		return c.cursorOpened(r.cols, ok.Warnings)
	}
	if c.bulk != nil {
		c.bulk.latest = ok
		return nil
	}
	c.encodeEOF(c.Status(more), ok.Warnings)
	if more {
		return c.Conn.WritePacket(c.buf)
	}
	return c.Packet(c.buf)
}

// Text sends a small result set generated by the gateway.
func (c *responseWriter) Text(t *show.Result, binary, more bool) error {
	out := c.Rows(binary, more)
	if err := out.Columns(t.Columns()); err != nil {
		return err
	}
	values := make([][]byte, len(t.Names))
	for _, r := range t.Rows {
		for i, cell := range r {
			values[i] = []byte(cell.Text)
			if cell.Null {
				values[i] = nil
			}
		}
		if err := out.Row(values); err != nil {
			return err
		}
	}
	return out.Finish(wire.OK{Warnings: t.Warnings}, more)
}
