package binlogdump

import (
	"context"
	"errors"
	"io"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// checkInterval is the longest time between two calls of Dump.Check while a dump waits for events.
const checkInterval = 250 * time.Millisecond

// Conn is the consumer's connection. A *wire.Conn implements it.
type Conn interface {
	// WriteParts queues one packet that consists of the parts.
	WriteParts(first []byte, parts ...[]byte) error
	Flush() error
}

// Dump is a consumer's request for the log.
type Dump struct {
	Log      Log
	Command  Command
	Settings Settings
	Consumer *binlogv1.Consumer
	Conn     Conn
	// Memory is charged for a large event until it has been sent.
	Memory wire.Meter
	// Started is called when the request has been accepted, before the first event is sent.
	Started func()
	// Check is called before the events of each response, and while there are none. Its error ends
	// the dump.
	Check func() error
}

// Send sends the events. It returns nil at the end that the consumer has asked for, where the
// caller must send an EOF packet. An error that is not the connection's is meant for the consumer.
func (c *Client) Send(ctx context.Context, d Dump) error {
	stored, err := c.Describe(ctx, d.Log)
	if err != nil {
		return err
	}
	sel, err := selectEvents(d.Log, stored, d.Command, d.Settings)
	if err != nil {
		return err
	}
	// mysqlbinlog asks for a dump that ends by giving no server ID.
	stopsAtEnd := d.Command.Flags&flagNonBlocking != 0 || d.Command.ServerID == 0
	request := &binlogv1.ReadRequest{Consumer: d.Consumer, StopsAtEnd: &stopsAtEnd, Start: sel.at.asStart()}
	if sel.at.file == 0 {
		request.Start = &binlogv1.ReadRequest_AfterTransactions{AfterTransactions: sel.after}
	}
	r, err := c.read(ctx, d.Log, request, d.Memory)
	if err != nil {
		return asRefusal(err)
	}
	defer r.close()
	d.Started()
	s := &sender{Dump: d, selection: sel, mariaDB: isMariaDB(stored), sentAt: time.Now()}
	return asRefusal(s.run(ctx, r))
}

// asRefusal converts the writer's verdict, and returns any other error as it is.
func asRefusal(err error) error {
	if verdict, ok := errors.AsType[*connect.Error](err); ok && isVerdict(err) {
		return refuse("could not read the binlog at the requested position: %s", verdict.Message())
	}
	return err
}

// sender turns the stored events into those of one dump.
type sender struct {
	Dump
	selection
	mariaDB bool

	// position is the end of the last event that was sent or skipped.
	position place
	// transaction is the latest that has started, or has only the number of the one before the
	// dump.
	transaction transactionStart
	isSkipping  bool // the consumer has that transaction
	hasSkipped  bool // the consumer does not know of position yet
	hasRotated  bool // position is the end of a file
	sentAt      time.Time
	hasQueued   bool // a packet was written since the last flush
}

func (s *sender) run(ctx context.Context, r *reader) error {
	if err := s.begin(r.first); err != nil {
		return err
	}
	if s.transaction.number >= s.last {
		return s.endAtUntil()
	}
	wake := time.NewTimer(checkInterval)
	defer wake.Stop()
	for {
		raw, start, err := r.next()
		if err != nil {
			return err
		}
		if raw != nil {
			if err := s.forward(raw, start); err != nil {
				return err
			}
			if s.transaction.number >= s.last && s.transaction.isEndedBy(raw) {
				return s.endAtUntil()
			}
			continue
		}

		wait, err := s.pause()
		if err != nil {
			return err
		}
		wake.Reset(wait)
		switch err := r.fill(ctx, wake.C); {
		case err == io.EOF: // an error that only wraps it is that of a broken stream
			return s.announceSkip()
		case err != nil && !errors.Is(err, errAwake):
			return err
		}
		if err := s.Check(); err != nil {
			return err
		}
	}
}

// begin sends the events that precede the first stored one.
func (s *sender) begin(first *binlogv1.ReadResponse) error {
	start := placeOf(first.GetStart())
	s.transaction.number = first.GetStart().GetTransactions()
	if len(first.GetFormat()) < event.HeaderSize+event.ChecksumSize {
		return refuse("the control node sent no format description for %v", start)
	}
	// A server that gets GTIDs starts at the beginning of a file, and skips what the consumer has.
	s.position = start
	byGTID := s.at.file == 0
	if byGTID {
		s.position.offset = firstOffset
	}
	// The consumer has seen no FORMAT_DESCRIPTION yet, so it expects the checksum that it has
	// named.
	if err := s.send(rotateEvent(s.Log.Record.GetServerId(), s.position, s.Settings.Checksum == "CRC32")); err != nil {
		return err
	}
	if start.offset == firstOffset && s.transaction.number < s.last { // the stored event follows
		return nil
	}
	if err := s.send(formatEvent(first.GetFormat(), byGTID)); err != nil {
		return err
	}
	s.position = start
	s.hasSkipped = byGTID && start.offset > firstOffset
	return s.announceSkip()
}

// forward sends a stored event, unless the consumer has its transaction.
func (s *sender) forward(raw []byte, start place) error {
	next, startsTransaction := parseStart(raw)
	kind := event.ParseHeader(raw).Type
	switch {
	case startsTransaction:
		s.isSkipping = s.consumerHas(next.number)
	case kind == event.TypeRotate:
		s.isSkipping = false
	}
	if !s.isSkipping {
		if err := s.announceSkip(); err != nil {
			return err
		}
	}
	if startsTransaction {
		s.transaction = next
	}

	// A server names each file once more, although the previous one has ended with a ROTATE event.
	if start.file != s.position.file {
		if err := s.send(rotateEvent(s.Log.Record.GetServerId(), start, true)); err != nil {
			return err
		}
	}
	s.position = place{start.file, start.offset + uint64(len(raw))}
	s.hasRotated = kind == event.TypeRotate
	if s.isSkipping {
		s.hasSkipped = true
		return nil
	}
	return s.send(raw)
}

// consumerHas reports whether a transaction is to be skipped. The numbers must not decrease.
func (s *sender) consumerHas(number uint64) bool {
	for len(s.skipped) > 0 && uint64(s.skipped[0].Last) < number {
		s.skipped = s.skipped[1:]
	}
	return len(s.skipped) > 0 && uint64(s.skipped[0].First) <= number
}

// announceSkip tells the consumer its file position after events that it has not got.
func (s *sender) announceSkip() error {
	if !s.hasSkipped {
		return nil
	}
	s.hasSkipped = false
	if s.mariaDB {
		return s.send(gtidListEvent(s.Log, s.transaction.number, s.position, false))
	}
	return s.sendHeartbeat()
}

// endAtUntil tells a MariaDB replica that it has reached its START SLAVE UNTIL position.
func (s *sender) endAtUntil() error {
	return s.send(gtidListEvent(s.Log, s.transaction.number, s.position, true))
}

// pause flushes the connection, with a heartbeat if one is due. It returns how long the dump may
// wait for events.
func (s *sender) pause() (time.Duration, error) {
	period := s.Settings.Heartbeat
	if period > 0 && !s.hasQueued && time.Since(s.sentAt) >= period {
		if err := s.sendHeartbeat(); err != nil {
			return 0, err
		}
	}
	if s.hasQueued {
		if err := s.Conn.Flush(); err != nil {
			return 0, err
		}
		s.hasQueued = false
		s.sentAt = time.Now()
	}
	if period == 0 {
		return checkInterval, nil
	}
	return min(checkInterval, period-time.Since(s.sentAt)), nil
}

func (s *sender) sendHeartbeat() error {
	format := heartbeatMySQL
	if s.mariaDB {
		format = heartbeatMariaDB
	} else if s.Command.Flags&flagHeartbeatV2 != 0 {
		format = heartbeatMySQLV2
	}
	return s.send(heartbeatEvent(s.Log.Record.GetServerId(), s.consumerPosition(), format))
}

// consumerPosition returns the place at which the consumer expects the next event. A replica stops
// if a heartbeat names any other.
func (s *sender) consumerPosition() place {
	if s.hasRotated {
		return place{s.position.file + 1, firstOffset}
	}
	return s.position
}

// send queues the packet of an event.
func (s *sender) send(raw []byte) error {
	if s.mariaDB && s.Settings.Capability < capabilityGTID {
		if raw = withoutMariaDBGTIDs(raw, s.Settings.Capability); raw == nil {
			return nil
		}
	}
	s.hasQueued = true
	// A consumer that offers semi-sync gets two more bytes. As from a server on which it is off,
	// the last never asks for an acknowledgment.
	prefix := []byte{0, 0xef, 0}
	if !s.Settings.SemiSync {
		prefix = prefix[:1]
	}
	return s.Conn.WriteParts(prefix, raw)
}
