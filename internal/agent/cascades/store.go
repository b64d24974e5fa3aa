package cascades

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/klauspost/compress/s2"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// recordTable is a log. Each row is a part of a record, and its position is the sum of the sizes of
// all earlier parts. The size of the table is thus the difference of two keys.
const recordTable = flavor.Sidecar + ".cascaded"

const (
	// partBytes is the size of the images at which a part is complete, and of the statements that
	// store parts. pairOverhead counts toward it for each row.
	partBytes, pairOverhead = 512 << 10, 8
	// maxHeadBytes limits the compressed images of a head, which waits in memory.
	maxHeadBytes = 8 << 10
	// partOverhead is about what a row and its index entry take in addition to the images.
	partOverhead = 200
	// maxDecodedBytes is the most that a part can have, because a row is limited to a packet.
	maxDecodedBytes = 1 << 30
	// writerIdleTime is how long an unused connection stays open. The server might close it later.
	writerIdleTime = 10 * time.Second

	// maxRetention applies unless the server's binlogs expire sooner.
	maxRetention = 7 * 24 * time.Hour
	// Records are expired every expiryInterval, and whenever one part in expiryShare of the limit
	// has been written. One statement deletes about expiryBytes.
	expiryInterval = 10 * time.Minute
	expiryShare    = 32
	expiryBytes    = 1 << 20
	// expiryTimeout bounds one pass.
	expiryTimeout = time.Minute
)

// part is a row of recordTable. A record has the parts 1 to parts, and then its head, part 0. It
// exists once the head is stored.
type part struct {
	gtid          string
	number, parts int
	// images is a ReadPartResponse, compressed with S2.
	images []byte
}

func (p part) size() int { return len(p.images) + partOverhead }

// recordBuilder divides the images of a transaction into parts.
type recordBuilder struct {
	gtid string
	// write stores a part other than the head.
	write func(part) error
	parts int

	images []*undov1.Images
	last   *table
	bytes  int
}

func (b *recordBuilder) add(t *table, pair *undov1.ImagePair) error {
	if b.last != t {
		b.last = t
		b.images = append(b.images, &undov1.Images{
			Database: &t.Database, Table: &t.Name, Columns: t.columns, Net: new(len(t.key) > 0),
		})
	}
	images := b.images[len(b.images)-1]
	images.Rows = append(images.Rows, pair)
	b.bytes += pairOverhead + len(pair.Before) + len(pair.After) + len(pair.Key)
	if b.bytes < partBytes {
		return nil
	}
	encoded, err := b.encode()
	if err != nil {
		return err
	}
	return b.writePart(encoded)
}

// encode returns the images that were added since the last call.
func (b *recordBuilder) encode() ([]byte, error) {
	encoded, err := proto.Marshal(&undov1.ReadPartResponse{Images: b.images})
	b.images = nil
	b.last = nil
	b.bytes = 0
	return s2.EncodeSnappy(nil, encoded), err
}

func (b *recordBuilder) writePart(encoded []byte) error {
	b.parts++
	return b.write(part{gtid: b.gtid, number: b.parts, images: encoded})
}

// finish returns the head, which the caller must store.
func (b *recordBuilder) finish() (head part, err error) {
	encoded, err := b.encode()
	if err == nil && len(encoded) > maxHeadBytes {
		if err = b.writePart(encoded); err == nil {
			encoded, err = b.encode()
		}
	}
	// The encoder's buffer has the size of the uncompressed images.
	return part{gtid: b.gtid, parts: b.parts, images: append([]byte{}, encoded...)}, err
}

func decodePart(compressed []byte) ([]*undov1.Images, error) {
	if n, err := s2.DecodedLen(compressed); err != nil || n > maxDecodedBytes {
		return nil, s2.ErrCorrupt
	}
	encoded, err := s2.Decode(nil, compressed)
	if err != nil {
		return nil, err
	}
	var decoded undov1.ReadPartResponse
	err = proto.Unmarshal(encoded, &decoded)
	return decoded.GetImages(), err
}

// store appends parts to recordTable.
type store struct {
	*Service
	// conn is nil while the store is not in use.
	conn *client.Conn
	used time.Time
	// position is that of the next part.
	position uint64
}

func (s *Service) dialWriter(ctx context.Context) (*client.Conn, error) {
	return s.cfg.DialWriter(ctx, []string{
		"SET NAMES utf8mb4, sql_mode = '', autocommit = 1, time_zone = '+00:00'",
		// Gap locks would make the expiry and the recorder wait for each other.
		"SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
	})
}

func (s *store) close() {
	if s.conn != nil {
		s.conn.Close()
		s.conn = nil
	}
}

// write stores parts in their order.
func (s *store) write(ctx context.Context, parts []part) (err error) {
	if time.Since(s.used) > writerIdleTime {
		s.close()
	}
	if len(parts) == 0 {
		return nil
	}
	if err := s.insert(ctx, parts); err != nil {
		s.close() // the position is in doubt
		return fmt.Errorf("write to %s: %w", recordTable, err)
	}
	s.used = time.Now()
	return nil
}

func (s *store) insert(ctx context.Context, parts []part) (err error) {
	if s.conn == nil {
		if s.conn, err = s.dialWriter(ctx); err != nil {
			return err
		}
		if s.position, err = endOfRecords(ctx, s.conn); err != nil {
			return err
		}
	}
	for len(parts) > 0 {
		sql := []byte("INSERT INTO " + recordTable + " (position, gtid, part, parts, images) VALUES ")
		for separator := ""; len(parts) > 0 && len(sql) < partBytes; separator = ", " {
			p := parts[0]
			parts = parts[1:]
			sql = fmt.Appendf(sql, "%s(%d, %s, %d, %d, ", separator, s.position, value.String(p.gtid),
				p.number, p.parts)
			sql = append(value.AppendBinary(sql, p.images), ')')
			s.position += uint64(p.size())
			s.written.Add(uint64(p.size()))
		}
		if _, err := s.conn.Send(ctx, sql).Wait(); err != nil {
			return err
		}
	}
	return nil
}

// queryNumber returns the number in the first row of a query, and false if there is none.
func queryNumber(ctx context.Context, conn *client.Conn, query string) (n uint64, found bool, err error) {
	_, rows, err := conn.QueryAll(ctx, query)
	if err != nil || len(rows) == 0 || rows[0][0].IsNull() {
		return 0, false, err
	}
	n, err = strconv.ParseUint(rows[0][0].String(), 10, 64)
	return n, err == nil, err
}

// endOfRecords returns the position after the last part, or 0 if there is none.
func endOfRecords(ctx context.Context, conn *client.Conn) (uint64, error) {
	end, _, err := queryNumber(ctx, conn, fmt.Sprintf(
		"SELECT position + LENGTH(images) + %d FROM %s ORDER BY position DESC LIMIT 1", partOverhead, recordTable))
	return end, err
}

func partSQL(column string, id tailer.ID, number uint64) string {
	return fmt.Sprintf("SELECT %s FROM %s WHERE gtid = %s AND part = %d ORDER BY position DESC LIMIT 1",
		column, recordTable, value.String(id.String()), number)
}

// findRecord looks for the head of a transaction's record, and returns its number of other parts.
func findRecord(ctx context.Context, conn *client.Conn, id tailer.ID) (parts uint64, found bool, err error) {
	return queryNumber(ctx, conn, partSQL("parts", id, 0))
}

// readRecord emits the images of a record. It returns false if a part has expired.
func readRecord(
	ctx context.Context, conn *client.Conn, id tailer.ID, parts uint64, emit func(*undov1.Images) error,
) (isComplete bool, _ error) {
	for i := range parts + 1 {
		// Part 1 expires first and the head last. An incomplete record thus emits nothing.
		_, rows, err := conn.QueryAll(ctx, partSQL("images", id, (i+1)%(parts+1)))
		if err != nil || len(rows) == 0 {
			return false, err
		}
		all, err := decodePart(rows[0][0])
		if err != nil {
			return false, fmt.Errorf("decode a row of %s: %w", recordTable, err)
		}
		for _, images := range all {
			if err := emit(images); err != nil {
				return false, err
			}
		}
	}
	return true, nil
}

// expireLoop removes records while the server is the primary, until ctx is done.
func (s *Service) expireLoop(ctx context.Context) {
	var expired time.Time
	wasShort := false
	for retry.Tick(ctx, time.Second) == nil {
		server := s.cfg.Server()
		isDue := time.Since(expired) > expiryInterval || s.written.Load() > s.limits.storedBytes/expiryShare
		wasShort = wasShort && server.DiskShort
		becameShort := server.DiskShort && !wasShort
		if !server.Active || !isDue && !becameShort {
			continue
		}
		expired = time.Now()
		wasShort = server.DiskShort
		s.written.Store(0)
		pass, cancel := context.WithTimeout(ctx, expiryTimeout)
		err := s.expire(pass, server.DiskShort)
		cancel()
		if errors.Is(err, context.DeadlineExceeded) {
			expired = time.Time{}
		} else if err != nil && ctx.Err() == nil && s.cfg.Server().Active {
			s.cfg.Log.Warn("cascades_not_expired", "error", err)
		}
	}
}

// expire deletes the records that are too old or exceed the limit, or all of them.
func (s *Service) expire(ctx context.Context, all bool) error {
	conn, err := s.dialWriter(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	end, err := endOfRecords(ctx, conn)
	if err != nil || end == 0 {
		return err
	}
	if all { // a DELETE would free no space, and would copy the records to the binlog
		s.cfg.Log.Warn("cascades_released", "reason", "the disk is nearly full",
			"effect", "undo cannot restore the rows that foreign keys have changed")
		return s.cfg.AdminExec(ctx, "TRUNCATE TABLE "+recordTable)
	}
	seconds, _, err := queryNumber(ctx, conn, "SELECT @@GLOBAL.binlog_expire_logs_seconds")
	if err != nil {
		return err
	}
	if seconds == 0 || seconds > uint64(maxRetention.Seconds()) {
		seconds = uint64(maxRetention.Seconds())
	}
	for {
		first, found, err := queryNumber(ctx, conn, "SELECT MIN(position) FROM "+recordTable)
		if err != nil || !found {
			return err
		}
		deleted, err := conn.Exec(ctx, fmt.Sprintf(
			"DELETE FROM %s WHERE position < %d AND (position < %d OR created_at < NOW(6) - INTERVAL %d SECOND)",
			recordTable, first+expiryBytes, end-min(end, s.limits.storedBytes), seconds))
		if err != nil || deleted.Affected == 0 {
			return err
		}
	}
}
