import { Body, Controller, Module, Param, Post } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";

import { tasks } from "./tasks";

@Controller()
class OrderController {
  @Post(":name")
  async submit(@Param("name") name: string, @Body() order: { number: number; amount: string; day: string }) {
    const { id } = await tasks[name].submit({ ...order, day: new Date(order.day) });
    return { id };
  }
}

@Module({ controllers: [OrderController] })
// eslint-disable-next-line @typescript-eslint/no-extraneous-class -- NestJS modules are empty classes.
class WebModule {}

void NestFactory.create(WebModule).then((web) => web.listen(Number(process.argv[2]), "127.0.0.1"));
