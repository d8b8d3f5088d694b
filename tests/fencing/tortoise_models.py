"""Tortoise finds the models of python_driver.py through their module."""

from tortoise import fields, models


class Account(models.Model):
    id = fields.IntField(primary_key=True)
    balance = fields.BigIntField()

    class Meta:
        table = "accounts"
