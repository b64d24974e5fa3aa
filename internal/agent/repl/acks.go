package repl

import (
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// AcknowledgedPosition returns a position that contains every transaction that the replica has
// acknowledged. It returns nil unless the receiver is known to send no ACKs.
func (r *Repl) AcknowledgedPosition(ctx context.Context) (*string, error) {
	var p Progress
	state, err := r.readReceiverState(ctx)
	required, _ := r.requiredPosition()
	sendsNoAcks := err == nil && state.acks != nil && !*state.acks
	// A replica with a required position may have acknowledged more than it has now.
	if sendsNoAcks && required == "" {
		p, err = r.progress(ctx)
	}
	return p.Received, err
}

// AcknowledgeReceived sends one semi-sync ACK for everything that the replica has received. A
// receiver acknowledges only new events, and the source sends none while commits wait. If the
// replica received them without semi-sync, or its connection broke before the ACK, they would wait
// for ever on MariaDB and on MySQL 8.4.2. The source treats the start position of a semi-sync
// binlog dump as an ACK, so this method briefly opens a dump at the receiver's position.
func (r *Repl) AcknowledgeReceived(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*remoteQueryBudget)
	defer cancel()
	rs, configured, err := r.status(ctx)
	if err != nil || !configured {
		return err
	}
	file, offsetText, _ := strings.Cut(rs.ReadPosition, ":")
	if text(rs.Receiver) != "Yes" || file == "" {
		return nil
	}
	offset, err := strconv.ParseUint(offsetText, 10, 32)
	if err != nil {
		return fmt.Errorf("parse the receiver's position: %w", err)
	}
	port := strconv.FormatUint(uint64(num(rs.SourcePort)), 10)
	c, err := client.Dial(ctx, client.Config{
		Network: "tcp", Addr: net.JoinHostPort(text(rs.SourceHost), port),
		User: r.login.User, Password: r.login.Secret(),
	})
	if err != nil {
		return fmt.Errorf("connect to the source: %w", err)
	}
	defer c.Close()
	// The names of the variables depend on the flavor and the version. A source ignores the others.
	const request = "SET @rpl_semi_sync_slave = 1, @rpl_semi_sync_replica = 1, @mariadb_slave_capability = 4, " +
		"@master_binlog_checksum = @@GLOBAL.binlog_checksum, @source_binlog_checksum = @@GLOBAL.binlog_checksum"
	if _, err := c.Exec(ctx, request); err != nil {
		return fmt.Errorf("request semi-sync from the source: %w", err)
	}
	// COM_BINLOG_DUMP: offset, flags (BINLOG_DUMP_NON_BLOCK), server ID (0 displaces no replica),
	// file.
	header := append(binary.LittleEndian.AppendUint32(nil, uint32(offset)), 1, 0, 0, 0, 0, 0)
	packets, err := c.Stream(ctx, wire.ComBinlogDump, header, []byte(file))
	if err == nil {
		_, err = packets.Next()
	}
	return wrap("start a binlog dump on the source", err)
}
