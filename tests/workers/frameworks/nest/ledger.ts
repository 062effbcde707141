import { Injectable, Logger, Module, type OnModuleDestroy } from "@nestjs/common";
import { Pool } from "pg";

export const RELEASE = Number(process.env.SHOP_RELEASE);

export interface Order {
  number: number;
  amount: string;
  day: Date;
}

const INSERT = "INSERT INTO entries VALUES ($1, $2, $3, $4) ON CONFLICT DO NOTHING";

function entry(side: string, { number, amount, day }: Order): unknown[] {
  return [`${side}-${number}`, side === "credit" ? amount : `-${amount}`, day.toISOString(), RELEASE];
}

@Injectable()
export class Ledger implements OnModuleDestroy {
  // As in many applications, only idle connections have an error listener, so a database restart can crash the process.
  private readonly pool = new Pool({ idleTimeoutMillis: 0 }).on("error", (error) => Logger.warn(error.message));

  async pay(order: Order, authorize: () => void): Promise<void> {
    const client = await this.pool.connect();
    try {
      await client.query("BEGIN");
      await client.query(INSERT, entry("debit", order));
      await client.query(INSERT, entry("credit", order));
      authorize();
      await client.query("COMMIT");
    } catch (error) {
      await client.query("ROLLBACK");
      throw error;
    } finally {
      client.release();
    }
  }

  async refund(order: Order): Promise<void> {
    await this.pool.query(INSERT, entry("refund", order));
  }

  async onModuleDestroy(): Promise<void> {
    await this.pool.end();
  }
}

@Module({ providers: [Ledger] })
// eslint-disable-next-line @typescript-eslint/no-extraneous-class -- NestJS modules are empty classes.
export class LedgerModule {}
